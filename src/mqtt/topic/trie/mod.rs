//! The trie of the filters with wildcards: arenas of nodes and leaves, one hash table of named edges.
//!
//! A node stands for a prefix of levels that at least two filters share; `+` and `#` are fields of it, the
//! other children are found in one table for the whole trie. A filter that shares its prefix with no other
//! hangs as a leaf at the first level that tells it apart, and the levels behind that are compared with
//! its own text. So a filter costs one leaf and, as a rule, less than one node, however many levels it
//! has; a match touches few cache lines; and the shape depends only on the set of filters, not on history:
//! what was removed leaves nothing behind.

mod link;
mod place;

use std::hash::{BuildHasher, Hasher};
use std::mem;
use std::ops::Range;

use smallvec::SmallVec;

use self::link::{Child, Link};
use self::place::{Place, Step};
use super::filter::levels_match;
use super::texts::Key;
use super::{Arena, FilterRef, LEVELS_MAX, TopicFilter, TopicRef, split_level};
use crate::hashing::{RandomState, SplitTable};

/// The node of the empty prefix; it is never removed.
const ROOT: u32 = 0;

/// Filters with wildcards, each with its value.
#[derive(Clone, Debug)]
pub(super) struct Trie<V, K = TopicFilter> {
    nodes: Arena<Node>,
    leaves: Arena<Leaf<V, K>>,
    edges: SplitTable<Edge>,
    /// Randomly seeded, because levels are untrusted input.
    hasher: RandomState,
}

#[derive(Clone, Debug)]
struct Node {
    parent: u32,
    /// The node's level, possibly `+`, and its byte offset in every filter below.
    level: SmallVec<[u8; 16]>,
    start: u16,
    plus: Link,
    /// The leaf of the filter that goes on with `#`, and of the one that ends here.
    hash: Link,
    end: Link,
    /// The number of named edges from here, and the XOR of their links, which is the link itself when only
    /// one remains.
    named: u32,
    named_xor: u32,
}

#[derive(Clone, Debug)]
struct Leaf<V, K> {
    filter: K,
    parent: u32,
    /// The byte range, within the filter, of the level on the edge from `parent`. Empty and at the end if the
    /// filter ends at `parent`.
    start: u16,
    end: u16,
    value: V,
}

/// An edge with a literal level. The text is stored in the child; the tag avoids most comparisons with it.
#[derive(Clone, Copy, Debug)]
struct Edge {
    tag: u32,
    link: Link,
}

impl Node {
    fn new(parent: u32, level: &str, start: u16) -> Self {
        let level = SmallVec::from_slice(level.as_bytes());
        Self {
            parent,
            level,
            start,
            plus: Link::NONE,
            hash: Link::NONE,
            end: Link::NONE,
            named: 0,
            named_xor: 0,
        }
    }

    /// The child, when there is exactly one.
    fn only_child(&self) -> Option<Child> {
        let others = [self.plus, self.hash, self.end];
        let count = others.iter().filter(|link| link.is_some()).count();
        match (self.named, count) {
            (1, 0) => Link(self.named_xor).child(),
            (0, 1) => others.into_iter().find_map(Link::child),
            _ => None,
        }
    }
}

impl<V, K: Key> Leaf<V, K> {
    /// The filter's levels after that of its edge.
    fn tail<'a>(&'a self, texts: &'a K::Store) -> Option<&'a str> {
        self.filter.text(texts).get(usize::from(self.end) + 1..)
    }
}

impl<V, K: Key> Trie<V, K> {
    pub(super) fn new() -> Self {
        let mut nodes = Arena::default();
        nodes.insert(Node::new(ROOT, "", 0));
        Self { nodes, leaves: Arena::default(), edges: SplitTable::new(), hasher: RandomState::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.leaves.len()
    }

    pub(super) fn get(&self, texts: &K::Store, text: &str) -> Option<(&K, &V)> {
        let leaf = &self.leaves[self.find_leaf(texts, text)?];
        Some((&leaf.filter, &leaf.value))
    }

    pub(super) fn get_mut(&mut self, texts: &K::Store, text: &str) -> Option<&mut V> {
        let leaf = self.find_leaf(texts, text)?;
        Some(&mut self.leaves[leaf].value)
    }

    pub(super) fn get_or_insert_with(
        &mut self,
        texts: &mut K::Store,
        filter: FilterRef<'_>,
        make: impl FnOnce() -> V,
    ) -> (&K, &mut V) {
        let text = filter.as_str();
        let (mut place, mut link) = self.descend(texts, ROOT, Some(text));
        let key = loop {
            let Some(Child::Leaf(other)) = link.child() else {
                break self.add_leaf(place, K::store(filter, texts), text.len(), make());
            };
            if self.leaves[other].filter.text(texts) == text {
                break other;
            }
            let node = self.branch(texts, place, other);
            (place, link) = self.descend(texts, node, place.tail);
        };
        let leaf = &mut self.leaves[key];
        (&leaf.filter, &mut leaf.value)
    }

    pub(super) fn remove(&mut self, texts: &mut K::Store, text: &str) -> Option<V> {
        let leaf = self.find_leaf(texts, text)?;
        Some(self.remove_leaf(texts, leaf))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.leaves.iter().map(|leaf| (&leaf.filter, &leaf.value))
    }

    /// The number of slots in the leaf arena. A filter keeps its slot until it is removed.
    pub(super) fn places(&self) -> usize {
        self.leaves.places()
    }

    /// The filters in these slots.
    pub(super) fn range(&self, places: Range<usize>) -> impl Iterator<Item = (&K, &V)> {
        let leaves = places.filter_map(|place| self.leaves.get(place as u32));
        leaves.map(|leaf| (&leaf.filter, &leaf.value))
    }

    /// Removes the filters in these slots for which `keep` is false.
    pub(super) fn retain_range(
        &mut self,
        texts: &mut K::Store,
        places: Range<usize>,
        mut keep: impl FnMut(&K, &mut V) -> bool,
    ) {
        for place in places {
            let Some(leaf) = self.leaves.get_mut(place as u32) else { continue };
            if !keep(&leaf.filter, &mut leaf.value) {
                self.remove_leaf(texts, place as u32);
            }
        }
    }

    /// Calls `found` once for every matching filter. Needs no recursion or allocation: each level defers at
    /// most one branch, and no filter here has more than [`LEVELS_MAX`] levels.
    pub(super) fn for_each_match<'s>(
        &'s self,
        texts: &K::Store,
        name: TopicRef<'_>,
        found: &mut impl FnMut(&'s K, &'s V),
    ) {
        if self.leaves.is_empty() {
            return;
        }
        let text = name.as_str();
        let mut pending: SmallVec<[(u32, usize); LEVELS_MAX]> = SmallVec::new();
        pending.push((ROOT, 0));
        while let Some((key, at)) = pending.pop() {
            let node = &self.nodes[key];
            let (level, tail) = split_level(&text[at..]);
            // [MQTT-4.7.2-1] [MQTT5-4.7.2-1]
            let takes_wildcards = key != ROOT || !name.is_dollar();
            let named = if node.named > 0 { self.find_edge(texts, key, level) } else { Link::NONE };
            for link in [named, if takes_wildcards { node.plus } else { Link::NONE }] {
                match link.child() {
                    None => {}
                    Some(Child::Leaf(leaf)) => {
                        let leaf = &self.leaves[leaf];
                        if levels_match(leaf.tail(texts), tail) {
                            found(&leaf.filter, &leaf.value);
                        }
                    }
                    Some(Child::Node(next)) if tail.is_some() => pending.push((next, at + level.len() + 1)),
                    Some(Child::Node(next)) => {
                        // The name ends here; `#` stands for its parent level too [MQTT5-4.7.1-1].
                        let node = &self.nodes[next];
                        for link in [node.hash, node.end] {
                            self.report(link, found);
                        }
                    }
                }
            }
            if takes_wildcards {
                self.report(node.hash, found);
            }
        }
    }

    fn report<'s>(&'s self, link: Link, found: &mut impl FnMut(&'s K, &'s V)) {
        if let Some(Child::Leaf(leaf)) = link.child() {
            let leaf = &self.leaves[leaf];
            found(&leaf.filter, &leaf.value);
        }
    }

    /// Heap bytes of the arenas and the table; the texts of the filters, which are shared, not counted.
    pub(super) fn heap_bytes(&self) -> usize {
        let levels: usize =
            self.nodes.iter().filter(|node| node.level.spilled()).map(|node| node.level.capacity()).sum();
        self.nodes.heap_bytes() + self.leaves.heap_bytes() + self.edges.allocation_size() + levels
    }

    /// The numbers of nodes, leaves and edges, which depend only on the set of filters.
    #[cfg(test)]
    pub(super) fn shape(&self) -> (usize, usize, usize) {
        (self.nodes.len(), self.leaves.len(), self.edges.len())
    }

    /// Follows the levels `rest` from `node` to the position where the filter is or would be attached: the
    /// first that does not lead to another node.
    fn descend<'t>(&self, texts: &K::Store, mut node: u32, mut rest: Option<&'t str>) -> (Place<'t>, Link) {
        loop {
            let place = Place::new(node, rest);
            let link = self.link(texts, place);
            match link.child() {
                Some(Child::Node(next)) => (node, rest) = (next, place.tail),
                None | Some(Child::Leaf(_)) => return (place, link),
            }
        }
    }

    fn find_leaf(&self, texts: &K::Store, text: &str) -> Option<u32> {
        let (_, link) = self.descend(texts, ROOT, Some(text));
        match link.child() {
            Some(Child::Leaf(leaf)) if self.leaves[leaf].filter.text(texts) == text => Some(leaf),
            _ => None,
        }
    }

    fn remove_leaf(&mut self, texts: &mut K::Store, key: u32) -> V {
        let Leaf { filter, parent, start, .. } = &self.leaves[key];
        let (filter, parent, start) = (filter.clone(), *parent, usize::from(*start));
        let goes_on = self.nodes[parent].end != Link::leaf(key);
        self.unlink(texts, Place::new(parent, goes_on.then(|| &filter.text(texts)[start..])));
        let leaf = self.leaves.remove(key);
        self.collapse(texts, parent);
        filter.free(texts);
        if self.leaves.is_empty() {
            *self = Self::new();
        }
        leaf.value
    }

    fn link(&self, texts: &K::Store, place: Place<'_>) -> Link {
        let node = &self.nodes[place.node];
        match place.step {
            Step::End => node.end,
            Step::Hash => node.hash,
            Step::Plus => node.plus,
            Step::Named(level) => self.find_edge(texts, place.node, level),
        }
    }

    fn add_leaf(&mut self, place: Place<'_>, filter: K, text_len: usize, value: V) -> u32 {
        let behind = place.tail.map_or(0, |tail| tail.len() + 1);
        let end = text_len - behind;
        let start = offset(end - place.level_len());
        let leaf = Leaf { filter, parent: place.node, start, end: offset(end), value };
        let key = self.leaves.insert(leaf);
        self.hang(place, Link::leaf(key));
        key
    }

    /// Puts a node where `leaf` hangs, and `leaf` below that node.
    fn branch(&mut self, texts: &K::Store, place: Place<'_>, leaf: u32) -> u32 {
        let Leaf { filter, start, end, .. } = &self.leaves[leaf];
        let (filter, start, end) = (filter.clone(), *start, usize::from(*end));
        let level = &filter.text(texts)[usize::from(start)..end];
        let node = self.nodes.insert(Node::new(place.node, level, start));
        self.replace(texts, place, Link::node(node));
        let below = Place::new(node, filter.text(texts).get(end + 1..));
        let start = filter.text(texts).len().min(end + 1);
        let moved = &mut self.leaves[leaf];
        moved.parent = node;
        moved.start = offset(start);
        moved.end = offset(start + below.level_len());
        self.hang(below, Link::leaf(leaf));
        node
    }

    /// Undoes [`Trie::branch`], from `key` upwards, as long as a node has nothing below it but one leaf.
    fn collapse(&mut self, texts: &K::Store, mut key: u32) {
        while key != ROOT {
            let Some(Child::Leaf(leaf)) = self.nodes[key].only_child() else { return };
            // The leaf's edge goes with the node.
            let filter = self.leaves[leaf].filter.clone();
            let Node { parent, start, level, .. } = &self.nodes[key];
            let (parent, start, level_len) = (*parent, usize::from(*start), level.len());
            let behind = filter.text(texts).get(start + level_len + 1..);
            self.unlink(texts, Place::new(key, behind));
            self.replace(texts, Place::new(parent, Some(&filter.text(texts)[start..])), Link::leaf(leaf));
            let moved = &mut self.leaves[leaf];
            moved.parent = parent;
            moved.start = offset(start);
            moved.end = offset(start + level_len);
            self.nodes.remove(key);
            key = parent;
        }
    }

    fn hang(&mut self, place: Place<'_>, link: Link) {
        let node = &mut self.nodes[place.node];
        match place.step {
            Step::End => node.end = link,
            Step::Hash => node.hash = link,
            Step::Plus => node.plus = link,
            Step::Named(level) => {
                node.named += 1;
                node.named_xor ^= link.0;
                let tag = self.tag(place.node, level);
                self.edges.insert_unique(spread(tag), Edge { tag, link }, |edge| spread(edge.tag));
            }
        }
    }

    fn unlink(&mut self, texts: &K::Store, place: Place<'_>) {
        let Step::Named(level) = place.step else { return self.hang(place, Link::NONE) };
        let tag = self.tag(place.node, level);
        let (nodes, leaves) = (&self.nodes, &self.leaves);
        let edge = self
            .edges
            .remove(spread(tag), |edge| is_edge(texts, nodes, leaves, *edge, tag, place.node, level));
        let Some(edge) = edge else { unreachable!("an edge that was found before is in the table") };
        self.edges.shrink_part(spread(tag), |edge| spread(edge.tag));
        let node = &mut self.nodes[place.node];
        node.named -= 1;
        node.named_xor ^= edge.link.0;
    }

    /// Exchanges the child at `place`, which keeps its level.
    fn replace(&mut self, texts: &K::Store, place: Place<'_>, link: Link) {
        let Step::Named(level) = place.step else { return self.hang(place, link) };
        let tag = self.tag(place.node, level);
        let (nodes, leaves) = (&self.nodes, &self.leaves);
        let edge = self
            .edges
            .find_mut(spread(tag), |edge| is_edge(texts, nodes, leaves, *edge, tag, place.node, level));
        let Some(edge) = edge else { unreachable!("an edge that was found before is in the table") };
        let old = mem::replace(&mut edge.link, link);
        self.nodes[place.node].named_xor ^= old.0 ^ link.0;
    }

    #[inline(always)]
    fn find_edge(&self, texts: &K::Store, node: u32, level: &str) -> Link {
        let tag = self.tag(node, level);
        self.edges
            .find(spread(tag), |edge| is_edge(texts, &self.nodes, &self.leaves, *edge, tag, node, level))
            .map_or(Link::NONE, |edge| edge.link)
    }

    fn tag(&self, node: u32, level: &str) -> u32 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write_u32(node);
        hasher.write(level.as_bytes());
        let hash = hasher.finish();
        #[expect(clippy::cast_possible_truncation, reason = "a tag is a shortened hash")]
        let tag = (hash ^ (hash >> 32)) as u32;
        tag
    }
}

/// Whether `edge` leaves `node` with `level`.
#[inline(always)]
fn is_edge<V, K: Key>(
    texts: &K::Store,
    nodes: &Arena<Node>,
    leaves: &Arena<Leaf<V, K>>,
    edge: Edge,
    tag: u32,
    node: u32,
    level: &str,
) -> bool {
    if edge.tag != tag {
        return false;
    }
    match edge.link.child() {
        None => false,
        Some(Child::Node(key)) => {
            let child = &nodes[key];
            child.parent == node && *child.level == *level.as_bytes()
        }
        Some(Child::Leaf(key)) => {
            let child = &leaves[key];
            let text = &child.filter.text(texts).as_bytes()[usize::from(child.start)..usize::from(child.end)];
            child.parent == node && *text == *level.as_bytes()
        }
    }
}

/// Spreads a tag over 64 bits, since the table takes its bucket from the low bits and its control byte from
/// the high ones.
#[inline]
fn spread(tag: u32) -> u64 {
    u64::from(tag).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn offset(bytes: usize) -> u16 {
    let Ok(offset) = u16::try_from(bytes) else {
        unreachable!("a topic filter can have at most 65,535 bytes")
    };
    offset
}
