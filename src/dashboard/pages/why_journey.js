// Finds a message's journey: as `explain` predicts it now, or as the black box recorded it.

import { failureOf, get, segment } from "../core/api.js";
import { at, flock } from "../core/flock.js";

/** @import { Recorded, Session } from "../core/types.js" */

/** The fate of one subscriber's copy. @typedef {{client: string, outcome: string, reason: string | null, why: string}} Copy */

/**
 * A node on the journey.
 * @typedef {object} Stop
 * @property {string} id
 * @property {string} name
 * @property {"origin" | "reached" | "kept" | "dropped" | "skipped" | "unknown"} way The message's way to the node.
 * @property {string} why
 * @property {Copy[]} copies
 * @property {number} unlisted Further matching subscriptions, whose fates are not listed.
 */

/** @typedef {{topic: string, publisher: string | null, refused: string | null, stops: Stop[]}} Journey */

/**
 * @typedef {object} Explanation
 * @property {string} id
 * @property {string} name
 * @property {string | null} published_as
 * @property {string | null} refused
 * @property {number | null} delay_seconds
 * @property {(Copy & {filters: string[]})[]} copies
 * @property {number} unlisted
 * @property {string[]} [bridges]
 * @property {string[]} [streams]
 * @property {{id: string, name: string, state: string, forwarded: boolean, spooled: boolean, routes: unknown[], why: string}[]} nodes
 * @property {{share: string, node: string, name: string}[]} groups
 * @property {{session: object | null, notes: {why: string}[]} | null} client
 * @property {{filter: string, why: string}[]} not_matching
 */

/**
 * Finds the node at which a publisher is connected.
 * @param {string} publisher
 */
async function nodeOf(publisher) {
  /** @type {{clients: Session[]} | null} */
  const found = await Promise.resolve()
    .then(() => get(`clients/${segment(publisher)}`))
    .catch(() => null);
  return found?.clients.find((session) => session.connected)?.node_id;
}

/**
 * Corrects another node's prediction by the decisions of the first node.
 * @param {Explanation} first
 * @param {Explanation["nodes"][0]} hop
 * @param {Explanation["copies"][0]} copy
 * @returns {Copy}
 */
function asForwarded(first, hop, copy) {
  const group = first.groups.find(({ share }) => copy.filters.length === 1 && copy.filters[0] === share);
  if (group && group.node !== hop.id) {
    return { ...copy, outcome: "passed_over", reason: null, why: `the group's next member is on ${group.name}` };
  }
  return hop.forwarded ? copy : { ...copy, outcome: "not_sent", reason: "not_forwarded", why: hop.why };
}

/**
 * Asks all nodes what would happen to a message now.
 * @param {{topic: string, qos: string, publisher: string | null, client: string | null}} question
 * @param {(explained: Explained) => void} progressed Receives the journey each time a node has answered.
 */
export async function explain({ topic, qos, publisher, client }, progressed) {
  const origin = (publisher && (await nodeOf(publisher))) || flock.status?.id || "";
  /** @type {Explanation} */
  const first = await get(at(origin, "explain"), { topic, qos, publisher });
  const published = first.published_as;
  const hops = first.nodes.filter((hop) => hop.state !== "left" && published !== null);
  /** The answer of each node, or the reason why it gave none. @type {Map<string, Explanation | string>} */
  const answers = new Map();
  /** The answers about the one client in question. @type {Explanation[]} */
  const about = [];

  /** @type {(hop: Explanation["nodes"][0]) => Stop} */
  const stopOf = (hop) => {
    const answer = answers.get(hop.id) ?? "it has not responded yet";
    const stop = { id: hop.id, name: hop.name, why: hop.why, copies: [], unlisted: 0 };
    if (hop.spooled) return { ...stop, way: "kept" };
    if (typeof answer === "string") return { ...stop, way: "unknown", why: `not known: ${answer}` };
    const copies = answer.copies.map((copy) => asForwarded(first, hop, copy));
    const isMissed = copies.some(({ outcome }) => outcome === "not_sent");
    return {
      ...stop,
      way: hop.forwarded ? "reached" : isMissed ? "dropped" : "skipped",
      copies,
      unlisted: answer.unlisted,
    };
  };
  const result = () => {
    /** @type {Stop} */
    const own = { ...first, way: "origin", why: first.refused ?? "no subscription here matches" };
    const journey = { topic: published ?? topic, publisher, refused: first.refused, stops: [own, ...hops.map(stopOf)] };
    return {
      journey,
      delaySeconds: first.delay_seconds,
      about,
      bridges: first.bridges ?? [],
      streams: first.streams ?? [],
    };
  };

  progressed(result());
  const forwarded = { topic: published, qos, publisher, forwarded: true };
  await Promise.all([
    client && get(at(origin, "explain"), { topic, qos, publisher, client }).then((answer) => about.push(answer)),
    ...hops.map(async ({ id, state }) => {
      try {
        if (state === "down") throw new Error("the node is down");
        answers.set(id, await get(at(id, "explain"), forwarded));
        if (client) about.push(await get(at(id, "explain"), { ...forwarded, client }));
      } catch (error) {
        answers.set(id, failureOf(error).message);
      }
      progressed(result());
    }),
  ]);
  return result();
}

/** @typedef {{journey: Journey, delaySeconds: number | null, about: Explanation[], bridges: string[], streams: string[]}} Explained */

/** @type {Record<string, Stop["way"]>} */
const WAYS = { accepted: "origin", refused: "origin", received: "reached", waiting: "kept", dropped: "dropped" };

/**
 * @param {Recorded} message
 * @returns {Journey}
 */
export function recordedJourney({ topic, publisher, nodes, subscribers }) {
  // A session may have moved to a node that the message itself never passed.
  const places = new Map(
    [...subscribers.map((fate) => ({ ...fate, state: "received", text: "" })), ...nodes].map((fate) => [
      fate.node_id,
      fate,
    ]),
  );
  const stops = [...places.values()].map(({ node, node_id: id, state, text }) => ({
    id,
    name: node,
    way: WAYS[state] ?? "unknown",
    why: text,
    copies: subscribers
      .filter((fate) => fate.node_id === id)
      .map(({ client, state: outcome, reason, text: why }) => ({ client, outcome, reason, why })),
    unlisted: 0,
  }));
  stops.sort((a, b) => Number(b.way === "origin") - Number(a.way === "origin") || a.name.localeCompare(b.name));
  if (stops[0]?.way !== "origin") {
    stops.unshift({
      id: "",
      name: "not known",
      way: "origin",
      why: "the first node has no record any more",
      copies: [],
      unlisted: 0,
    });
  }
  return {
    topic: topic ?? "",
    publisher,
    refused: nodes.find(({ state }) => state === "refused")?.text ?? null,
    stops,
  };
}
