"""A Kafka broker of a test's own, on loopback. Its program and its client come from PyPI; `scripts/setup tests` puts them into .build/python."""

import ctypes
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from . import process, settings

_PACKAGES = Path(settings.PACKAGES)


def client():
    """The module confluent_kafka."""
    if str(_PACKAGES) not in sys.path:
        sys.path.append(str(_PACKAGES))
    import confluent_kafka.admin  # noqa: PLC0415 (installed by scripts/setup, and not needed by other tests)
    return confluent_kafka


class _Producing:
    """For a broker with the attributes `kafka` and `address`."""

    def produce(self, topic, messages, partition=None, **config):
        """Sends messages, each a value or a tuple of key, value and optional headers, and returns when the broker has them."""
        producer = self.kafka.Producer({"bootstrap.servers": self.address, "linger.ms": 5, "log_level": 0, **config})
        options = {} if partition is None else {"partition": partition}
        for message in messages:
            key, value, *headers = message if isinstance(message, tuple) else (None, message)
            while True:
                try:
                    producer.produce(topic, value, key, headers=headers[0] if headers else None, **options)
                    break
                except BufferError:
                    producer.poll(0.1)
        assert producer.flush(60) == 0


class Broker(_Producing):
    """noida-db, of which only the part for Kafka runs. What it has acknowledged seconds ago survives its end."""

    def __init__(self):
        self.kafka = client()
        self.root = Path(tempfile.mkdtemp(prefix="broker-", dir=settings.RUN_DIR))
        process.give_away(self.root)
        self.port = process.free_port()
        # The user of the servers may not be able to enter the checkout.
        self.executable = shutil.copy(_PACKAGES / "noida_db" / "noida-db", self.root)
        os.chmod(self.executable, 0o755)
        self.program = None

    @property
    def address(self):
        """Host and port."""
        return f"127.0.0.1:{self.port}"

    def start(self):
        """Starts the broker and waits until it answers."""
        with open(self.root / "log", "ab") as log:
            self.program = process.spawn([self.executable, "start", "--data-dir", self.root / "data", "--only", "kafka",
                                          "--kafka-port", self.port], self.root, log)
        process.wait_until(self._answers, 30, "the broker answers")
        return self

    def _answers(self):
        assert self.program.poll() is None, (self.root / "log").read_text(errors="replace")
        try:
            self.admin().list_topics(timeout=2)
            return True
        except self.kafka.KafkaException:
            return False

    def admin(self):
        """A client for topics."""
        return self.kafka.admin.AdminClient({"bootstrap.servers": self.address, "log_level": 0})

    def create_topic(self, name, partitions=1):
        """Creates a topic and waits until it is there."""
        admin, new = self.admin(), self.kafka.admin.NewTopic(name, partitions, 1)
        for made in admin.create_topics([new]).values():
            made.result(30)

    def delete_topic(self, name):
        """Deletes a topic and waits until it is gone."""
        admin = self.admin()
        for done in admin.delete_topics([name]).values():
            done.result(30)

    def delete_before(self, topic, partition, offset):
        """Deletes the messages before an offset."""
        admin = self.admin()
        for done in admin.delete_records([self.kafka.TopicPartition(topic, partition, offset)]).values():
            done.result(30)

    def stop(self):
        """Ends the broker in good order; what it has stays."""
        if self.program and self.program.poll() is None:
            self.program.terminate()
            try:
                self.program.wait(30)
            except subprocess.TimeoutExpired:
                process.kill_family(self.program)

    def destroy(self):
        """Ends it and removes every trace."""
        self.stop()
        shutil.rmtree(self.root, ignore_errors=True)


class MockCluster(_Producing):
    """librdkafka's mock broker, in this process and on loopback. It has topic IDs and leader epochs, and can inject errors."""

    def __init__(self):
        self.kafka = client()
        self._library = library = ctypes.CDLL(str(next((_PACKAGES / "confluent_kafka.libs").glob("librdkafka*"))))
        library.rd_kafka_new.restype = library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
        library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
        self._owner = ctypes.c_void_p(library.rd_kafka_new(0, None, None, 0))
        self._cluster = ctypes.c_void_p(library.rd_kafka_mock_cluster_new(self._owner, 1))
        self.address = self.call("cluster_bootstraps").decode()

    def call(self, name, *arguments):
        """Calls rd_kafka_mock_NAME."""
        return getattr(self._library, f"rd_kafka_mock_{name}")(self._cluster, *arguments)

    def destroy(self):
        self.call("cluster_destroy")
        self._library.rd_kafka_destroy(self._owner)
