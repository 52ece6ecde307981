// Holds the changes that several pages offer, each with its question.

import { go, to } from "../core/address.js";
import { post, remove, segment } from "../core/api.js";
import { count } from "../core/format.js";
import { ask } from "./dialogs.js";
import { name } from "./text.js";

/** @import { NodeSummary } from "../core/nodes.js" */

/** @type {(seconds: string) => {seconds?: number}} */
export const lasting = (seconds) => (seconds ? { seconds: Number(seconds) } : {});

/**
 * @param {string} who A ban target, or the empty string.
 * @param {() => unknown} done
 */
export const ban = (who, done) =>
  ask({
    title: "Ban a client",
    text: "All nodes disconnect the client and refuse it from now on. Its session is kept.",
    fields: [
      {
        name: "who",
        label: "Target",
        value: who,
        example: "client:ID, user:NAME or address:10.7.0.0/16",
        required: true,
      },
      {
        name: "seconds",
        label: "Duration",
        value: "3600",
        options: [
          ["600", "10 min"],
          ["3600", "1 hour"],
          ["86400", "1 day"],
          ["", "until lifted"],
        ],
      },
      { name: "reason", label: "Reason" },
    ],
    verb: "Ban",
    danger: true,
    async run(values) {
      await post("bans", { who: values.who, reason: values.reason, ...lasting(values.seconds) });
      done();
      return [name(values.who), " is banned."];
    },
  });

/**
 * @param {string} who
 * @param {() => unknown} done
 */
export const liftBan = (who, done) =>
  ask({
    title: ["Lift the ban of ", name(who), "?"],
    verb: "Lift ban",
    async run() {
      await remove("bans", { who });
      done();
      return [name(who), " may connect again."];
    },
  });

/**
 * @param {import("../core/types.js").Session} session
 * @param {() => unknown} done
 */
export function kick({ client, connected, subscriptions, queued }, done) {
  const contents = `${count(subscriptions, "subscription")} and ${count(queued, "queued message")}`;
  ask({
    title: [connected ? "Disconnect " : "Delete the session of ", name(client), "?"],
    text: connected ? "Its Will is published. The client may reconnect immediately." : `This deletes ${contents}.`,
    fields: connected ? [{ name: "session", type: "checkbox", label: `Delete its session too, with ${contents}` }] : [],
    verb: connected ? "Disconnect" : "Delete session",
    danger: true,
    async run(values) {
      const endsSession = !connected || "session" in values;
      await remove(`clients/${segment(client)}`, { session: endsSession || null });
      done();
      return [name(client), endsSession ? " no longer has a session." : " was disconnected."];
    },
  });
}

/**
 * Starts a trace and opens it.
 * @param {{client?: string, topic?: string, seconds?: number}} subject
 */
export async function startTrace(subject) {
  const { trace } = await post("traces", subject);
  go(to("traces", { trace: trace.id }));
}

/** @type {import("./dialogs.js").Field} */
const QOS = { name: "qos", label: "QoS", value: "1", options: ["0", "1", "2"].map((qos) => [qos, qos]) };

/**
 * @param {string} client
 * @param {() => unknown} done
 */
export const subscribe = (client, done) =>
  ask({
    title: ["Subscribe ", name(client)],
    text: "The client's own permissions and limits apply. It is not notified, and gets the retained messages that match.",
    fields: [{ name: "filter", label: "Topic filter", example: "sensors/+/state", required: true }, QOS],
    verb: "Subscribe",
    async run({ filter, qos }) {
      await post(`clients/${segment(client)}/subscriptions`, { filter, qos: Number(qos) });
      done();
      return [name(client), " is subscribed to ", name(filter), "."];
    },
  });

/**
 * @param {{client: string, filter: string}} subscription
 * @param {() => unknown} done
 */
export const unsubscribe = ({ client, filter }, done) =>
  ask({
    title: ["Unsubscribe ", name(client), " from ", name(filter), "?"],
    text: "The client is not notified, and may subscribe again.",
    verb: "Unsubscribe",
    danger: true,
    async run() {
      await remove(`clients/${segment(client)}/subscriptions`, { filter });
      done();
      return [name(client), " is unsubscribed from ", name(filter), "."];
    },
  });

/** @type {import("./dialogs.js").Field[]} */
const PROPERTIES = [
  { name: "content_type", label: "Content Type" },
  { name: "response_topic", label: "Response Topic" },
  { name: "correlation_data", label: "Correlation Data" },
  { name: "expiry", label: "Message Expiry, in seconds" },
  { name: "user", label: "User Properties", type: "textarea", example: "name=value, one per line" },
];

/** @param {Record<string, string>} values The fields of `PROPERTIES`. */
function propertiesOf({ expiry, user, ...texts }) {
  if (!/^\d{0,9}$/.test(expiry))
    throw new Error("the Message Expiry must be a number of seconds, with at most nine digits");
  const pairs = user
    .split(/\r?\n/)
    .filter(Boolean)
    .map((line) => /^(.*?)=(.*)$/s.exec(line)?.slice(1));
  if (pairs.includes(undefined)) throw new Error("a User Property must have the form `name=value`");
  const given = Object.entries(texts).filter(([, text]) => text);
  return { ...Object.fromEntries(given), message_expiry: expiry ? Number(expiry) : null, user: pairs };
}

/**
 * @param {{topic: string, payload?: string}} preset
 * @param {() => unknown} done
 */
export const publish = (preset, done) =>
  ask({
    title: "Publish a message",
    fields: [
      { name: "topic", label: "Topic", value: preset.topic, required: true },
      { name: "payload", label: "Payload", type: "textarea", value: preset.payload },
      QOS,
      { name: "retain", label: "Retain it", type: "checkbox" },
      ...PROPERTIES.map((field) => ({ ...field, folded: "MQTT 5 properties" })),
    ],
    verb: "Publish",
    async run({ topic, payload, qos, retain, ...rest }) {
      const answer = await post("publish", {
        topic,
        payload,
        qos: Number(qos),
        retain: Boolean(retain),
        properties: propertiesOf(rest),
      });
      done();
      return ["Published to ", name(answer.topic), answer.matched ? "." : ". No subscription matches."];
    },
  });

/** @param {NodeSummary} node */
export const drain = (node) =>
  ask({
    title: ["Drain ", name(node.name), "?"],
    text: `The node sends ${count(node.clients ?? 0, "client")} to the other nodes, hands over its sessions, and stops. A drain cannot be cancelled.`,
    verb: "Drain",
    danger: true,
    async run() {
      await post(`cluster/drain/${node.id}`, {});
      return [name(node.name), " is draining."];
    },
  });

/** @param {NodeSummary} node */
export const forget = (node) =>
  ask({
    title: ["Forget ", name(node.name), "?"],
    text: "All nodes drop its routes and the messages that they have spooled for it. Forget only a node that will not return.",
    verb: "Forget",
    danger: true,
    async run() {
      await post("cluster/forget", { node: node.id, force: false });
      go(to("flock"));
      return [name(node.name), " is forgotten."];
    },
  });

export const join = () =>
  ask({
    title: "Join a node",
    text: "The other node must run with the same cluster name and secret.",
    fields: [{ name: "address", label: "Its cluster address", example: "host:7946", required: true }],
    verb: "Join",
    async run({ address }) {
      const { joined } = await post("cluster/join", { address });
      go(to("node", { node: joined.id }));
    },
  });
