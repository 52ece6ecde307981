// Collects the messages of one topic: the live ones from the nodes, and earlier ones from a stream where there is one.

import { failureOf, get, nullIfMissing } from "../core/api.js";
import { flock } from "../core/flock.js";

/** @import { Payload, Unreachable } from "../core/types.js" */
/** A message of a stream has no `node`. @typedef {Payload & {key: string, at_ms: number, node?: string}} Past */

const PAYLOAD_BYTES = 65_536;
const MESSAGES_MAX = 1000;
const BYTES_MAX = 8_000_000;
const STREAM_QUERY = { limit: 300, payload: 8192 };
/** Each request reaches this far back before the previous one, for messages that a slow node has yet to report. */
const OVERLAP_SECONDS = 5;
/** A stream stamps a message at most this much apart from the node at which it was published. */
const STAMP_GAP_MS = 60_000;

/** @param {Payload} message */
const contents = ({ payload_bytes: size, payload, payload_base64: base64 }) =>
  `${size} ${(payload ?? base64)?.slice(0, 60)}`;

/**
 * Leaves out the stream's copy of each message that the nodes have reported too.
 * @param {Past[]} stored
 * @param {Past[]} live
 */
function withoutTwins(stored, live) {
  const rest = [...stored];
  for (const message of live) {
    const gap = (/** @type {Past} */ other) => Math.abs(other.at_ms - message.at_ms);
    const twins = rest.filter((other) => gap(other) < STAMP_GAP_MS && contents(other) === contents(message));
    if (twins.length) rest.splice(rest.indexOf(twins.sort((a, b) => gap(a) - gap(b))[0]), 1);
  }
  return rest;
}

export class TopicHistory {
  /** Oldest first. @type {Past[]} */
  messages = [];
  /** @type {{now_ms: number, count: number, per_second: number, retained: Payload | null, unreachable: Unreachable[]} | null} */
  state = null;
  /** The name of the stream that covers the topic. @type {string | null} */
  stream = null;
  /** @type {Error | null} */
  streamFailure = null;
  /** The reader's time up to which all nodes have reported. */
  #completeMs = 0;
  #hasAskedStream = false;

  /** @param {string} topic */
  constructor(topic) {
    this.topic = topic;
  }

  async load() {
    await this.#loadLive();
    if (this.#hasAskedStream || !flock.rights.may_change) return;
    this.#hasAskedStream = true;
    this.#loadStream().catch((error) => (this.streamFailure = failureOf(error)));
  }

  async #loadLive() {
    const askedMs = Date.now();
    const answer = await get("topics/history", {
      topic: this.topic,
      seconds: Math.max(0, Math.ceil((askedMs - this.#completeMs) / 1000)) + OVERLAP_SECONDS,
      payload: flock.rights.may_change ? PAYLOAD_BYTES : null,
    });
    if (answer.now_ms >= (this.state?.now_ms ?? 0) || askedMs > this.#completeMs) this.state = answer;
    if (answer.unreachable.length === 0) this.#completeMs = askedMs;
    this.#add(answer.messages);
  }

  /** Reads the stream between two requests to the nodes, so that there is no gap and every repeat is known. */
  async #loadStream() {
    /** @type {{stream: string | null, messages: (Past & {position: number})[]} | null} */
    const answer = await get("stream-messages", { topic: this.topic, ...STREAM_QUERY }).catch(nullIfMissing);
    if (!answer?.stream) return;
    await this.#loadLive();
    const stored = answer.messages.map((message) => ({ ...message, key: `stream-${message.position}` }));
    this.#add(withoutTwins(stored, this.messages));
    this.stream = answer.stream;
  }

  /** @param {Past[]} fresh */
  #add(fresh) {
    const known = new Set(this.messages.map(({ key }) => key));
    const all = [...this.messages, ...fresh.filter(({ key }) => !known.has(key))].sort((a, b) => a.at_ms - b.at_ms);
    let room = BYTES_MAX;
    const beyond = all.findLastIndex((message) => (room -= Math.min(PAYLOAD_BYTES, message.payload_bytes)) < 0);
    this.messages = all.slice(beyond + 1).slice(-MESSAGES_MAX);
  }
}
