"""The tests of tests/harness. The binary is $FLOCKMQ, or target/debug/flockmq."""

import os
import socket
import unittest
from contextlib import ExitStack, closing

from tests.harness import TARGET, mqtt, script
from tests.harness.checks import Failure
from tests.harness.client import Refused, connect
from tests.harness.cluster import Cluster
from tests.harness.mqtt import Message
from tests.harness.node import start_node
from tests.harness.ports import free_port, is_free, is_listening

PROGRAM = os.environ.get("FLOCKMQ", str(TARGET / "debug/flockmq"))


class Codec(unittest.TestCase):
    def test_requests(self) -> None:
        self.assertEqual(mqtt.connect(version=3), b"\x10\x0e\0\6MQIsdp\3\2\0\0\0\0")
        full = mqtt.connect("c", False, ("u", "p"), Message("w", b"x", 1, True), 258, mqtt.session_expiry(3), 5)
        self.assertEqual(full, b"\x10\x20\0\4MQTT\5\xec\1\2\5\x11\0\0\0\3\0\1c\0\0\1w\0\1x\0\1u\0\1p")
        self.assertEqual(mqtt.subscribe(["a", "é"], 2, 258), b"\x82\x0b\1\2\0\1a\2\0\2\xc3\xa9\2")

    def test_publish_and_its_flow(self) -> None:
        message, body = Message("é", b"x", 2, True, mqtt.subscription_id(7)), b"\0\2\xc3\xa9\1\2\2\x0b\7x"
        self.assertEqual(mqtt.publish(*message, 258, 5), b"\x35\x0a" + body)
        self.assertEqual(mqtt.message(0x35, body, 5), message)
        responses = [mqtt.response(*it) for it in [(0x30, body), (0x3A, body), (0x35, body), (0x62, b"\1\2")]]
        self.assertEqual(responses, [b"", b"\x40\2\1\2", b"\x50\2\1\2", b"\x70\2\1\2"])

    def test_lengths_and_partial_packets(self) -> None:
        for size, length in {0: b"\0", 127: b"\x7f", 128: b"\x80\1", 16_384: b"\x80\x80\1"}.items():
            data = b"\x30" + length + bytes(size)
            self.assertEqual(mqtt.packet(0x30, bytes(size)), data)
            for cut in range(len(data)):
                self.assertEqual(mqtt.split(data + data[:cut]), ([(0x30, bytes(size))], data[:cut]))


class Ports(unittest.TestCase):
    def test_ranges_do_not_overlap(self) -> None:
        firsts = [free_port(3) for _ in range(100)]
        self.assertEqual(len({first + offset for first in firsts for offset in range(3)}), 300)

    def test_a_bound_port_is_not_free(self) -> None:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as holder:
                holder.bind(("127.0.0.1", 0))
                self.assertFalse(is_free(holder.getsockname()[1]))


class Nodes(unittest.TestCase):
    def test_messages_cross_a_cluster_and_survive_a_restart(self) -> None:
        sent = [Message("t", bytes(200), qos, properties=mqtt.user_property("a", "b")) for qos in range(3)]
        with ExitStack() as stack:
            cluster = Cluster(stack, PROGRAM, 'cluster.suback_timeout = "10s"', durable=True)
            one, two = cluster.start(2, replicas=2)
            with closing(connect(one.mqtt, "in", 5)) as reader, closing(connect(two.mqtt, "out", 5)) as writer:
                reader.subscribe("t", 2)
                for message in sent:
                    writer.publish(message)
                    self.assertEqual(reader.receive(1), [message])
                writer.publish(Message("kept", b"x", 1, retain=True))
            for node in cluster.nodes:
                node.stop()
            for node in cluster.nodes:
                node.start()
            cluster.wait_converged()
            self.assertEqual(two.metric("retained"), 1)
        self.assertFalse(is_listening(two.mqtt))

    def test_failures_name_their_cause(self) -> None:
        with ExitStack() as stack:
            self.assertRaisesRegex(Failure, "no_such_key", start_node, stack, PROGRAM, "no_such_key = 1", logs=True)
            node = start_node(stack, PROGRAM, "auth.allow_anonymous = false")
            self.assertRaisesRegex(Refused, "0x5", connect, node.mqtt, "anonymous")


if __name__ == "__main__":
    script.run(lambda: int(not unittest.main(exit=False).result.wasSuccessful()))
