//! Checks that every relative link in the Markdown pages leads to an existing file and, if it has an anchor, to a heading.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Collects the pages below a folder, skipping hidden folders, build output and installed packages.
fn collect_pages(folder: &Path, pages: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("the folder can be read") {
        let entry = entry.expect("an entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || matches!(name.as_str(), "target" | "node_modules" | "vendor") {
            continue;
        }
        let path = entry.path();
        if entry.file_type().expect("the entry has a type").is_dir() {
            collect_pages(&path, pages);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
}

/// Returns the page without its fenced code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the targets of the inline links that have no URL scheme.
fn relative_links(page: &str) -> Vec<String> {
    let mut links = Vec::new();
    for paragraph in prose(page).split("\n\n") {
        let text: String = paragraph.split('`').step_by(2).collect();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        links.extend(targets.filter(|target| !target.contains(':')).map(str::to_owned));
    }
    links
}

/// Returns the anchors of the headings, formed as GitHub forms them.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).lines().filter(|line| line.starts_with('#')) {
        let mut slug = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    if anchor.is_empty() {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| anchors(&text).contains(anchor))
}

#[test]
fn every_relative_link_and_anchor_resolves() {
    let mut pages = Vec::new();
    collect_pages(Path::new(ROOT), &mut pages);
    let (mut count, mut broken) = (0, Vec::new());
    for page in &pages {
        for link in relative_links(&fs::read_to_string(page).expect("the page can be read")) {
            count += 1;
            if !resolves(page, &link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(count > 100, "only {count} links found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn missing_files_and_anchors_do_not_resolve() {
    let readme = Path::new(ROOT).join("README.md");
    assert!(resolves(&readme, "#flockmq"));
    for link in ["missing.md", "#missing", "docs/mqtt.md#missing"] {
        assert!(!resolves(&readme, link), "{link}");
    }
}

#[test]
fn links_and_headings_in_code_are_ignored() {
    let page =
        "# `$SYS` topics?\n[`a`](a.md#b) `[c](c.md)` [d](https://d)\n```\n# e [f](f.md)\n```\n## SYS topics";
    assert_eq!(relative_links(page), ["a.md#b"]);
    assert_eq!(Vec::from_iter(anchors(page)), ["sys-topics", "sys-topics-1"]);
}
