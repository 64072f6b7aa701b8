"""Pipeline throughput, freshness and memory, against a real Kafka broker on loopback (needs Java)."""

import argparse
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import Producer

BROKER = Path(__file__).resolve().parents[2] / "tests/full/kafka/broker"
INTERVAL_SECONDS = 1


def record(number: int, tables: int) -> tuple[str, str]:
    """The key and value of a Debezium event. Each key is inserted, then updated once."""
    key = number // 2
    return f'{{"id":{key}}}', (
        f'{{"before":null,"after":{{"id":{key},"customer":"customer-{key % 9973}","amount":{number},"status":"open"}},'
        f'"source":{{"version":"3.6.3.Final","connector":"postgresql","name":"shop","ts_ms":{1700000000000 + number},'
        f'"snapshot":"false","db":"shop","schema":"public","table":"t{key % tables}","txId":{number},'
        f'"lsn":{number + 1},"xmin":null}},"transaction":null,"op":"{"cu"[number % 2]}","ts_ms":1700000000000}}'
    )


@contextmanager
def running(command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@dataclass
class Cost:
    cpu: float
    wall: float
    peak_mib: float


@dataclass
class Bench:
    binary: str
    directory: Path
    address: str
    producer: Producer

    def command(self, name: str, *arguments: str) -> list[str]:
        return [self.binary, "--local", str(self.directory / name), "--quiet", *arguments]

    def pipeline(self, topic: str) -> list[str]:
        source = {"format": "debezium", "kafka": {"brokers": [self.address], "topics": [topic]}}
        spec = {"name": topic, "source": source, "trigger": {"interval": f"{INTERVAL_SECONDS}s"}, "tables": [{}]}
        path = self.directory / f"{topic}.yaml"
        path.write_text(json.dumps(spec))
        return self.command(topic, "pipeline", "run", "-f", str(path))

    def produce(self, topic: str, numbers: range, tables: int = 1) -> None:
        for number in numbers:
            key, value = record(number, tables)
            self.producer.produce(topic, key=key, value=value, partition=0)
            if number % 20_000 == 0:
                self.producer.flush()
        self.producer.flush()

    def measure(self, command: list[str], events: int) -> Cost:
        started = time.monotonic()
        with tempfile.TemporaryFile() as output:
            process = subprocess.Popen([*command, "-o", "jsonl"], stdout=output)
            _, process.returncode, usage = os.wait4(process.pid, 0)
            output.seek(0)
            results = [json.loads(line) for line in output]
        found = [sum(result[name] for result in results) for name in ("events", "inserted")]
        if process.returncode != 0 or found != [events, (events + 1) // 2]:
            raise SystemExit(f"{command}: expected {events} events, found [events, rows] = {found}")
        return Cost(usage.ru_utime + usage.ru_stime, time.monotonic() - started, usage.ru_maxrss / 1024)

    def backlog(self, topic: str, events: int, tables: int, *options: str) -> Cost:
        self.produce(topic, range(events), tables)
        return self.measure([*self.pipeline(topic), "--once", *options], events)

    def from_file(self, events: int) -> Cost:
        """The same records as a topic dump, applied with `apply`."""
        path = self.directory / "dump.jsonl"
        with path.open("w") as dump:
            for number in range(events):
                key, value = record(number, 1)
                dump.write(f'{{"topic":"one","partition":0,"offset":{number},"key":{key},"value":{value}}}\n')
        spec = b"{name: t0, keys: [id], source: {format: debezium}}"
        subprocess.check_output(self.command("file", "table", "create", "-f", "-"), input=spec)
        return self.measure(self.command("file", "apply", "t0", str(path)), events)

    def freshness(self, rate: int, seconds: int) -> float:
        """The p99 of the seconds from producing a record until its commit file is written."""
        log, step = self.directory / "live/lake/t0/_delta_log", max(1, rate // 100)

        def commits_through(offset: int) -> list[tuple[int, float]]:
            while process.poll() is None:
                commits = [
                    (txn["version"], path.stat().st_ctime)
                    for path in sorted(log.glob("0*.json"))
                    for line in path.read_text().splitlines()
                    if (txn := json.loads(line).get("txn")) and txn["appId"].endswith("/live/0")
                ]
                if commits and commits[-1][0] > offset:
                    return commits
                time.sleep(0.2)
            raise SystemExit("the pipeline exited")

        self.produce("live", range(1))
        with running(self.pipeline("live")) as process:
            commits_through(0)
            started = time.time()
            # Latency counts from the scheduled time, so a slow producer cannot hide it.
            for first in range(1, rate * seconds, step):
                time.sleep(max(0.0, started + first / rate - time.time()))
                self.produce("live", range(first, first + step))
            commits = commits_through(rate * seconds - 1)
        offsets = range(1, rate * seconds)
        delays = sorted(next(at for end, at in commits if end > n) - started - n / rate for n in offsets)
        return delays[len(delays) * 99 // 100]


def free_port() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return str(probe.getsockname()[1])


def report(bench: Bench, events: int, rate: int, seconds: int, memory_mib: int) -> None:
    file, one, fifty = bench.from_file(events), bench.backlog("one", events, 1), bench.backlog("fifty", events, 50)
    for name, cost in [("file, 1 table", file), ("Kafka, 1 table", one), ("Kafka, 50 tables", fifty)]:
        print(f"{name:17} {cost.cpu:7.2f} s CPU {events / cost.wall:10,.0f} events/s {cost.peak_mib:6.0f} MiB")
    print(f"Kafka / file CPU time: {one.cpu / file.cpu:.2f} (target: at most 1.3)")
    print(f"50 tables / 1 table CPU time: {fifty.cpu / one.cpu:.2f} (target: at most 2)", flush=True)
    large = bench.backlog("large", 10 * events, 1, "--memory", f"{memory_mib}MiB")
    print(f"peak memory at {10 * events:,} events: {large.peak_mib:.0f} MiB (target: at most {memory_mib})", flush=True)
    intervals = bench.freshness(rate, seconds) / INTERVAL_SECONDS
    print(f"p99 from produce to commit at {rate:,} events/s: {intervals:.2f} trigger intervals (target: under 2)")
    reads = [bench.command(name, "read", "t0", "--order", "-o", "jsonl") for name in ("file", "one")]
    tables = {subprocess.check_output(read) for read in reads}
    if len(tables) != 1:
        raise SystemExit("the tables from Kafka and from the file differ")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", required=True)
    parser.add_argument("--rows", type=int, default=1_000_000, help="events in the backlog")
    parser.add_argument("--rate", type=int, default=10_000, help="events a second in the freshness run")
    parser.add_argument("--seconds", type=int, default=20, help="length of the freshness run")
    parser.add_argument("--memory-mib", type=int, default=1024, help="budget for the tenfold backlog")
    options = parser.parse_args()
    subprocess.run([BROKER], check=True)
    ports = [free_port() for _ in range(3)]
    with tempfile.TemporaryDirectory() as directory, running([str(BROKER), directory, *ports]):
        address = f"127.0.0.1:{ports[0]}"
        producer = Producer({"bootstrap.servers": address, "compression.type": "lz4", "log_level": 0})
        producer.list_topics(timeout=240)
        bench = Bench(options.bin, Path(directory), address, producer)
        report(bench, options.rows, options.rate, options.seconds, options.memory_mib)


if __name__ == "__main__":
    main()
