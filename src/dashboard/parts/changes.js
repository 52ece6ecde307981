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
  const contents = `${count(subscriptions, "subscription")} and ${count(queued, "waiting message")}`;
  ask({
    title: [connected ? "Disconnect " : "End the session of ", name(client), "?"],
    text: connected ? "Its Will is published. The client may reconnect at once." : `This deletes ${contents}.`,
    fields: connected ? [{ name: "session", type: "checkbox", label: `End its session too, with ${contents}` }] : [],
    verb: connected ? "Disconnect" : "End session",
    danger: true,
    async run(values) {
      const endsSession = !connected || "session" in values;
      await remove(`clients/${segment(client)}`, { session: endsSession || null });
      done();
      return [name(client), endsSession ? " has no session any more." : " was disconnected."];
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

/**
 * @param {string} topic
 * @param {{payload?: string, retain?: boolean}} [preset]
 * @param {() => unknown} [done]
 */
export const publish = (topic, { payload = "", retain = false } = {}, done) =>
  ask({
    title: "Publish a message",
    fields: [
      { name: "topic", label: "Topic", value: topic, required: true },
      { name: "payload", label: "Payload", type: "textarea", value: payload },
      {
        name: "qos",
        label: "QoS",
        value: "1",
        options: [
          ["0", "0"],
          ["1", "1"],
          ["2", "2"],
        ],
      },
      { name: "retain", label: "Retain it", type: "checkbox", value: retain ? "on" : "" },
    ],
    verb: "Publish",
    async run(values) {
      const answer = await post("publish", { ...values, qos: Number(values.qos), retain: "retain" in values });
      done?.();
      return ["Published to ", name(answer.topic), answer.matched ? "." : ". No subscription matches."];
    },
  });

/** @param {NodeSummary} node */
export const drain = (node) =>
  ask({
    title: ["Drain ", name(node.name), "?"],
    text: `The node sends ${count(node.clients ?? 0, "client")} to the other nodes, hands over its sessions, and stops. A drain cannot be called off.`,
    verb: "Drain",
    danger: true,
    async run() {
      await post(`cluster/drain/${node.id}`, {});
      return [name(node.name), " drains."];
    },
  });

/** @param {NodeSummary} node */
export const forget = (node) =>
  ask({
    title: ["Forget ", name(node.name), "?"],
    text: "All nodes drop its routes and the messages that they keep for it. Forget only a node that will not return.",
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
