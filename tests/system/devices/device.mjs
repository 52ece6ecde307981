// Usage: node device.mjs PORT NAME VERSION. See reconnects.py.

import { createRequire } from "node:module";

const [port, name, version] = process.argv.slice(2);
const status = { qos: 1, retain: true };
const client = createRequire(import.meta.url)("mqtt").connect(`mqtt://127.0.0.1:${port}`, {
  protocolVersion: Number(version),
  clientId: name,
  username: "device",
  password: "secret",
  will: { topic: `status/${name}`, payload: "offline", ...status },
});
client.on("connect", () => client.subscribe("ping").publish(`status/${name}`, "online", status));
client.on("message", (_, payload) => client.publish(`pong/${name}`, payload));
client.on("error", (error) => console.log(error.message));
