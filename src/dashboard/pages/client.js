// Shows one client: how it is, what has happened to it, and its last messages.

import { onAddress, parameter, to } from "../core/address.js";
import { failureOf, get, nullIfMissing, segment } from "../core/api.js";
import { h, onResize, show } from "../core/dom.js";
import { flock, local } from "../core/flock.js";
import { capital, clock, count, duration, figure, number, words } from "../core/format.js";
import { watch } from "../core/watch.js";
import { ban, kick, liftBan, startTrace, subscribe, unsubscribe } from "../parts/changes.js";
import { action, facts, heading, table } from "../parts/controls.js";
import { toast } from "../parts/dialogs.js";
import { marked } from "../parts/marks.js";
import { hint, name, names, nodeLink, note, problem, prose, sentence } from "../parts/text.js";
import { detailsOf } from "./client_details.js";
import { life } from "./client_life.js";

/** @import { Child } from "../core/dom.js" */
/** @import { ClientHistory, Recorded, Session, Subscription } from "../core/types.js" */

/** Rates are measured on this many of the client's newest messages. */
const SAMPLE = 100;

/** @param {string} client */
async function load(client) {
  const path = `clients/${segment(client)}`;
  // A node that is down makes the answer 502 if no other has the client.
  const orNothing = (/** @type {unknown} */ error) => (failureOf(error).status === 502 ? null : nullIfMissing(error));
  const recorded = (/** @type {Record<string, string>} */ query) =>
    get("messages", { ...query, limit: SAMPLE }).then(
      (answer) => /** @type {Recorded[]} */ (answer.messages),
      () => [],
    );
  // A pattern without a wildcard would also match all longer names.
  const pattern = `${[...client].slice(0, -1).join("")}?`;
  const [found, details, history, listed, banned, received, sent] = await Promise.all([
    get(path).catch(orNothing),
    get(`${path}/details`, { payload: flock.rights.may_change ? 256 : null }),
    get(`${path}/history`),
    get("subscriptions", {
      client: pattern.length > 60 ? `${[...client].slice(0, 60).join("")}*` : pattern,
      limit: 2000,
    }),
    get("bans"),
    recorded({ subscriber: client }),
    recorded({ publisher: client }),
  ]);
  return {
    client,
    sessions: /** @type {Session[]} */ (found?.clients ?? []).toSorted(
      (a, b) => Number(b.connected) - Number(a.connected),
    ),
    details: /** @type {import("./client_details.js").Details[]} */ (details.nodes),
    history: /** @type {ClientHistory} */ (history),
    subscriptions: /** @type {Subscription[]} */ (listed.subscriptions).filter((row) => row.client === client),
    ban: /** @type {{who: string, seconds_left: number | null, reason: string}[]} */ (banned.bans).find(
      ({ who }) => who === `client:${client}`,
    ),
    received,
    sent,
  };
}

/** @typedef {Awaited<ReturnType<typeof load>>} Client */

/**
 * The end of the client's sentence, and the explanation below it.
 * @param {Client} client
 * @returns {[Child, Child]}
 */
function verdict({ sessions: [session], history }) {
  if (!session) {
    const last = history.events.at(-1);
    if (!last) return [" is not known.", "No responding node has a session with this client ID, or remembers one."];
    const when = `${duration((history.now_ms - last.at_ms) / 1000)} ago`;
    return [
      last.kind === "refused" ? ` was refused ${when}.` : ` was last seen ${when}.`,
      "No responding node has a session for it.",
    ];
  }
  const { queued, queued_max: queuedMax, in_flight: inFlight, slow_seconds: slowSeconds } = session;
  const waiting = `${count(queued, "message is queued", "messages are queued")} for it.`;
  const full = queued >= queuedMax && prose("Its queue is full, so messages are dropped: see `mqtt.max_queue`.");
  if (!session.connected) {
    const expiry =
      session.expires_in_seconds === null ? "does not expire" : `expires in ${duration(session.expires_in_seconds)}`;
    return [
      ` has been offline for ${duration(session.away_seconds ?? 0)}.`,
      [queued > 0 && waiting, ` Its session ${expiry}. `, full],
    ];
  }
  if (typeof slowSeconds === "number") {
    const behind = `It has been behind for ${duration(slowSeconds)}, with ${count(inFlight, "message")} in flight. `;
    return [
      queued ? ` is slow: ${waiting}` : " is slow.",
      [behind, full || "The next ones are sent as soon as it acknowledges or reads more."],
    ];
  }
  return [
    [" is connected to ", name(session.node), "."],
    full || (queued ? waiting : "No messages are queued for it."),
  ];
}

/** @param {Session} session */
function factsOf({
  node,
  node_id: nodeId,
  user,
  connection,
  in_flight: inFlight,
  expiry_seconds: expiry,
  queued,
  queued_max: queuedMax,
}) {
  /** @type {[string, Child][]} */
  const pairs = [
    ["Node", nodeLink(node, nodeId)],
    ["Since", connection && duration(connection.connected_seconds ?? 0)],
    ["Address", connection?.address && name(connection.address)],
    ["User", user && name(user)],
    ["MQTT", connection?.version],
    ["In flight", connection && `${number(inFlight)} of ${number(connection.in_flight_max)}`],
    ["Queue", !connection && `${number(queued)} of ${number(queuedMax)}`],
    ["Session expiry", expiry === null ? "never" : expiry ? duration(expiry) : "at disconnect"],
  ];
  return facts(pairs.filter(([, value]) => value));
}

/**
 * Tells whether a topic matches the filter of a subscription.
 * @param {string} filter
 * @param {string} topic
 */
function matches(filter, topic) {
  const wanted = filter.replace(/^(\$share\/[^/]+|\$queue|\$exclusive)\//, "").split("/");
  const levels = topic.split("/");
  if (topic.startsWith("$") && /^[+#]$/.test(wanted[0])) return false;
  const isOpen = wanted.at(-1) === "#";
  const fixed = isOpen ? wanted.slice(0, -1) : wanted;
  const fits = isOpen ? levels.length >= fixed.length : levels.length === fixed.length;
  return fits && fixed.every((level, index) => level === "+" || level === levels[index]);
}

/**
 * Estimates the messages in a minute from a sample, which may cover less than a minute.
 * @param {Recorded[]} sample Newest first.
 * @param {(topic: string) => boolean} counts
 * @param {number} nowMs
 */
function perMinute(sample, counts, nowMs) {
  const coveredMs =
    sample.length < SAMPLE ? 60_000 : Math.min(60_000, Math.max(100, nowMs - (sample.at(-1)?.at_ms ?? 0)));
  const recent = sample.filter(
    ({ topic, at_ms: atMs }) => topic !== null && (atMs ?? 0) >= nowMs - coveredMs && counts(topic),
  );
  return (recent.length > 0 && coveredMs < 60_000 ? "~" : "") + figure((recent.length * 60_000) / coveredMs);
}

/**
 * @param {Client} client
 * @param {() => void} changed
 */
function traffic({ client, sessions, subscriptions, received, sent, history: { now_ms: nowMs } }, changed) {
  const wants = subscriptions.slice(0, 100).map(({ filter, qos }) => {
    const last = received.find(({ topic }) => topic !== null && matches(filter, topic))?.at_ms;
    const ago = last ? `${duration((nowMs - last) / 1000)} ago` : "–";
    const removal = action("Remove…", () => unsubscribe({ client, filter }, changed), "small");
    return [name(filter), qos, ago, perMinute(received, (topic) => matches(filter, topic), nowMs), removal];
  });
  const topics = [...new Set(sent.flatMap(({ topic }) => topic ?? []))].sort().slice(0, 8);
  const sends = topics.map((topic) => [
    h("a", { class: "quiet", href: to("why", { topic, from: client }) }, name(topic)),
    perMinute(sent, (other) => other === topic, nowMs),
  ]);
  const messages = received.slice(0, 8).map(({ id, at_ms: atMs, topic, subscribers }) => {
    const fate = subscribers.find((subscriber) => subscriber.client === client);
    const time = h("code", { class: "ink2" }, atMs ? clock(local(atMs), true) : "–");
    return [
      time,
      h("a", { class: "quiet", href: to("why", { message: id, client }) }, name(topic ?? id)),
      marked(fate?.state ?? "unknown"),
      fate?.text,
    ];
  });
  return [
    h(
      "div",
      { class: "halves traffic" },
      h(
        "section",
        heading("Subscriptions", [
          subscriptions.length > 100 && [h("a", { href: to("subscriptions", { client }) }, "Show all"), " "],
          sessions[0]?.connected && action("Subscribe…", () => subscribe(client, changed), "small"),
        ]),
        table(
          "Subscriptions",
          [
            ["Subscription"],
            ["QoS", "w1 right"],
            ["Last match", "w2 wide-only"],
            ["Per min", "w1 right wide-only"],
            ["Change", "change right"],
          ],
          wants,
          "No subscriptions.",
        ),
      ),
      h(
        "section",
        heading("Publishes"),
        table(
          "Topics that it publishes to",
          [["Topic"], ["Per min", "w1 right"]],
          sends,
          "No message from it is recorded.",
        ),
      ),
    ),
    h(
      "section",
      heading("Recent messages to it"),
      table(
        "Last messages",
        [["Time", "w2"], ["Topic"], ["State", "w2"], ["Why", "ink2 wide-only"]],
        messages,
        "No message for it is recorded.",
      ),
    ),
  ];
}

/**
 * @param {Client} loaded
 * @param {() => void} changed
 */
function top(loaded, changed) {
  const { client, sessions, ban: banned } = loaded;
  const [session] = sessions;
  const [end, explanation] = verdict(loaded);
  const trace = () => startTrace({ client, seconds: 300 }).catch((error) => toast(capital(failureOf(error).message)));
  const actions = h(
    "div",
    { class: "actions" },
    action("Trace for 5 min", trace),
    session && action(session.connected ? "Disconnect…" : "Delete session…", () => kick(session, changed)),
    banned
      ? action("Lift ban…", () => liftBan(banned.who, changed))
      : action("Ban…", () => ban(`client:${client}`, changed), "danger"),
  );
  const term = banned?.seconds_left ? `for another ${duration(banned.seconds_left)}` : "until the ban is lifted";
  return [
    h("div", { class: "title" }, h("div", sentence(name(client), end), hint(explanation)), actions),
    banned && note("down", h("strong", `It is banned ${term}. `), h("bdi", banned.reason)),
    sessions.length > 1 &&
      note(
        "warn",
        "It has sessions on ",
        names(sessions.map(({ node }) => node)),
        ". They merge when those nodes reach each other.",
      ),
    session && factsOf(session),
    loaded.details.filter(({ node_id: id }) => id === session?.node_id).map(detailsOf),
  ];
}

/** @param {import("../core/types.js").ClientRefusal} refusal */
const refusalNote = ({ at_ms: atMs, node, reason, detail, remedy }) =>
  note(
    "warn",
    h("strong", `Last refusal: ${clock(local(atMs))}, by `, name(node), `, “${words(reason)}”. `),
    h(
      "span",
      { class: "ink2" },
      [detail, remedy].filter(Boolean).map((text) => [prose(capital(text)), " "]),
    ),
  );

/**
 * @param {AbortSignal} signal
 * @param {() => void} listChanged
 */
export function clientView(signal, listChanged) {
  const [above, below] = [h("div", { class: "stack" }), h("div", { class: "stack" })];
  const timeline = life(signal);
  const element = h("div", { class: "stack" }, above, timeline.element, below);
  const loaded = watch(signal, 2000, async () => (parameter("client") ? load(parameter("client")) : null), render);

  function render() {
    const { value, failure } = loaded;
    element.hidden = parameter("client") === "";
    if (element.hidden) return show(above);
    const changed = () => (loaded.refresh(), listChanged());
    show(above, value ? top(value, changed) : sentence(name(parameter("client"))), problem(failure));
    timeline.update(value?.history ?? null, value?.sessions[0]);
    show(
      below,
      value?.history.last_refusal && refusalNote(value.history.last_refusal),
      value && traffic(value, changed),
    );
  }

  onResize(above, signal, render);
  onAddress(signal, ["client"], loaded.reset);
  render();
  return element;
}
