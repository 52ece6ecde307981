// An MQTT 3.1.1 client that is small enough to run 10,000 times in one process, and that moves on when its node goes.

import { connect } from "node:net";

const [CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE, SUBACK] = [1, 2, 3, 4, 8, 9];

/** @param {number} value */
const word = (value) => Buffer.from([value >> 8, value & 255]);

/** @param {string} value */
const text = (value) => Buffer.concat([word(Buffer.byteLength(value)), Buffer.from(value)]);

/**
 * @param {number} kind
 * @param {number} flags
 * @param {Buffer[]} parts
 */
function packet(kind, flags, parts) {
  const body = Buffer.concat(parts);
  const head = [(kind << 4) | flags];
  let rest = body.length;
  do {
    head.push((rest & 127) | (rest > 127 ? 128 : 0));
    rest >>= 7;
  } while (rest);
  return Buffer.concat([Buffer.from(head), body]);
}

export class Client {
  /** @type {import("node:net").Socket | null} */
  socket = null;
  /** Whether the client is connected, and has its subscriptions. */
  isReady = false;
  /** The connections that a node has accepted. */
  accepted = 0;
  /** The return code of the last CONNACK. */
  answer = 0;
  /** The messages at QoS 1 that no node has acknowledged yet. */
  unacknowledged = 0;
  /** The topic of the last message. */
  lastTopic = "";
  #packetId = 0;

  /**
   * @param {string} id
   * @param {() => number} nextPort Chooses the node for the next connection.
   * @param {{filters?: string[], acknowledges?: boolean, pauseMs?: number, will?: string[], from?: string}} [options] `will` is a topic and a payload, and `from` an address of loopback.
   */
  constructor(id, nextPort, { filters = [], acknowledges = true, pauseMs = 200, will = [], from } = {}) {
    this.id = id;
    this.nextPort = nextPort;
    this.filters = filters;
    this.acknowledges = acknowledges;
    this.pauseMs = pauseMs;
    this.will = will;
    this.from = from;
    this.reconnects = true;
    this.#connect();
  }

  #connect() {
    const socket = (this.socket = connect({ port: this.nextPort(), host: "127.0.0.1", localAddress: this.from }));
    // The session is persistent, and there is no keep alive.
    const flags = this.will.length ? 4 : 0;
    socket.write(
      packet(CONNECT, 0, [text("MQTT"), Buffer.from([4, flags]), word(0), text(this.id), ...this.will.map(text)]),
    );
    let buffered = Buffer.alloc(0);
    socket.on("data", (/** @type {Buffer} */ bytes) => {
      buffered = Buffer.concat([buffered, bytes]);
      for (;;) {
        let [length, start] = [0, 1];
        do length += (buffered[start] & 127) * 128 ** (start - 1);
        while (buffered[start++] & 128);
        if (buffered.length < start + length) return;
        this.#receive(buffered[0], buffered.subarray(start, start + length));
        buffered = buffered.subarray(start + length);
      }
    });
    // The event "close" follows each error.
    socket.on("error", () => {});
    socket.on("close", () => {
      this.isReady = false;
      if (this.reconnects) setTimeout(() => this.#connect(), this.pauseMs * (0.2 + Math.random()));
    });
  }

  /**
   * @param {number} head
   * @param {Buffer} body
   */
  #receive(head, body) {
    const kind = head >> 4;
    if (kind === CONNACK) {
      this.answer = body[1];
      if (this.answer !== 0) return;
      this.accepted++;
      this.isReady = this.filters.length === 0;
      const wanted = this.filters.flatMap((filter) => [text(filter), Buffer.from([1])]);
      if (!this.isReady) this.socket?.write(packet(SUBSCRIBE, 2, [word(1), ...wanted]));
    } else if (kind === SUBACK) {
      this.isReady = true;
    } else if (kind === PUBACK) {
      this.unacknowledged--;
    } else if (kind === PUBLISH) {
      const end = 2 + body.readUInt16BE(0);
      this.lastTopic = body.toString("utf8", 2, end);
      if (head & 6 && this.acknowledges) this.socket?.write(packet(PUBACK, 0, [body.subarray(end, end + 2)]));
    }
  }

  /**
   * @param {string} topic
   * @param {string | Buffer} payload
   * @param {{qos?: 0 | 1, retain?: boolean}} [options]
   */
  publish(topic, payload, { qos = 0, retain = false } = {}) {
    if (!this.isReady) return;
    this.unacknowledged += qos;
    this.#packetId = (this.#packetId % 65_535) + 1;
    const parts = [text(topic), ...(qos ? [word(this.#packetId)] : []), Buffer.from(payload)];
    this.socket?.write(packet(PUBLISH, (qos << 1) | Number(retain), parts));
  }

  /** Leaves for good. The session stays. */
  leave() {
    this.reconnects = false;
    this.socket?.end(Buffer.from([0xe0, 0]));
  }
}
