"""Usage: device.py PORT NAME VERSION. See reconnects.py."""

import sys
from typing import Any

from paho.mqtt.client import CallbackAPIVersion, Client  # type: ignore[import-untyped]

port, name, version = sys.argv[1:]


def on_connect(client: Any, _data: Any, _flags: Any, reason: Any, _properties: Any) -> None:
    if not reason.is_failure:
        client.subscribe("ping")
        client.publish(f"status/{name}", "online", qos=1, retain=True)


device = Client(CallbackAPIVersion.VERSION2, name, protocol=int(version))
device.username_pw_set("device", "secret")
device.will_set(f"status/{name}", "offline", qos=1, retain=True)
device.on_connect = on_connect
device.on_message = lambda client, _data, message: client.publish(f"pong/{name}", message.payload)
device.connect_async("127.0.0.1", int(port))
device.loop_forever(retry_first_connection=True)
