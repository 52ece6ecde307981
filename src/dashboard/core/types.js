// Describes the answers of the HTTP API, as far as several modules use them. `/api/v1/openapi.json` has all fields.

/** @typedef {{id: string, name: string, reason: string}} Unreachable */

/**
 * @typedef {object} NodeStatus
 * @property {string} id
 * @property {string} name
 * @property {string} address
 * @property {string} http
 * @property {boolean} self
 * @property {string} state
 * @property {number} state_for_ms
 * @property {number} seen_ms_ago
 * @property {string} link
 * @property {number} routes
 * @property {number} lag
 * @property {boolean} digest_agrees
 * @property {boolean | null} retained_agrees
 * @property {number} unacked
 * @property {string} reason
 */

/** @typedef {{cluster: string, id: string, name: string, ready: boolean, converged: boolean, partition_suspected: boolean, nodes: NodeStatus[]}} Status */

/** @typedef {{done: boolean, connections: number, sessions: number, delayed: number, unacknowledged: number, retained: number}} Drain */

/** @typedef {"received" | "delivered" | "refused" | "queued" | "connected" | "away" | "slow"} Measure */
/** @typedef {(number | null)[]} Column */
/** @typedef {Record<Measure, Column> & {id: string, name: string, state: string, drain: Drain | null, losses: Record<string, Column>, arrivals: Record<string, Column>}} NodeHistory */
/** @typedef {{at_ms: number, kind: string, node: string, node_id: string, alarm: string | null, text: string}} FlockEvent */
/** @typedef {{now_ms: number, step_seconds: number, times: number[], nodes: NodeHistory[], events: FlockEvent[], unreachable: Unreachable[]}} History */

/** @typedef {{name: string, severity: string, node: string, node_id: string, subject: string, since_ms: number, seen_by: string[], text: string, remedy: string}} Alarm */

/**
 * @typedef {object} Session
 * @property {string} client
 * @property {string} node
 * @property {string} node_id
 * @property {string | null} user
 * @property {boolean} connected
 * @property {number | null} expiry_seconds
 * @property {number | null} away_seconds
 * @property {number | null} expires_in_seconds
 * @property {number | null} [slow_seconds]
 * @property {number} subscriptions
 * @property {number} queued
 * @property {number} queued_max
 * @property {number} in_flight
 * @property {{version: string, address: string | null, connected_seconds: number | null, in_flight_max: number} | null} connection
 */

/** @typedef {{at_ms: number, node: string, node_id: string, kind: string, reason: string}} ClientEvent */
/** @typedef {{at_ms: number, node: string, reason: string, detail: string, remedy: string, address: string | null}} ClientRefusal */
/** @typedef {{now_ms: number, events: ClientEvent[], last_refusal: ClientRefusal | null, queue: {at_ms: number, longest: number}[]}} ClientHistory */

/** @typedef {{client: string, node: string, node_id: string, filter: string, qos: number, share: string | null, no_local: boolean, retain_as_published: boolean, exclusive: boolean}} Subscription */

/** @typedef {Record<"payload_format" | "content_type" | "response_topic" | "correlation_data" | "correlation_data_base64", string | null> & {user: [string, string][]}} Properties */

/** @typedef {{qos: number, retain?: boolean, properties?: Properties, publisher: string | null, payload_bytes: number, payload?: string, payload_base64?: string, payload_truncated?: boolean, expires_in_seconds?: number | null}} Payload */

/** @typedef {{node: string, node_id: string, state: string, reason: string | null, at_ms: number | null, text: string}} Fate */

/**
 * A message of the black box.
 * @typedef {object} Recorded
 * @property {string} id
 * @property {number | null} at_ms
 * @property {string | null} node
 * @property {string | null} topic
 * @property {string | null} publisher
 * @property {number | null} qos
 * @property {string | null} payload
 * @property {string} sentence
 * @property {Record<string, number>} counts
 * @property {Fate[]} nodes
 * @property {(Fate & {client: string})[]} subscribers
 */

export {};
