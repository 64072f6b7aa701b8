"""A routed network of namespaces with its own DNS server. Nothing connects it to the machine's network.

The calling thread moves into the router's namespace, and the threads and processes that it starts inherit that.
"""

import collections
import ctypes
import fcntl
import os
import select
import socket
import socketserver
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

ROUTER = "10.77.0.1"
POD_SUBNET = "10.77.1.0/24"
POD_ADDRESSES = [f"10.77.1.{number}" for number in range(1, 17)]

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
CURRENT_NAMESPACE = "/proc/thread-self/ns/net"


def require_success(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), "failed to change the network namespace, which needs root")


@contextmanager
def entered(namespace: int | None) -> Iterator[None]:
    """Moves this thread into a namespace, or into a new one."""
    with open(CURRENT_NAMESPACE) as previous:
        require_success(LIBC.unshare(CLONE_NEWNET) if namespace is None else LIBC.setns(namespace, CLONE_NEWNET))
        try:
            yield
        finally:
            require_success(LIBC.setns(previous.fileno(), CLONE_NEWNET))


def ip(namespace: int, *commands: str) -> None:
    with entered(namespace):
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


@dataclass(frozen=True)
class Host:
    address: str
    namespace: int


class Network:
    """`stack` owns the namespaces and the servers."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.names: dict[str, str] = {}
        self.dns_delay = 0.0
        self.cuts: list[str] = []
        self.unused = enumerate(POD_ADDRESSES)
        self.router = self.new_namespace()
        stack.enter_context(entered(self.router))
        ip(self.router, f"address add {ROUTER}/32 dev lo")
        for setting, value in {"ip_forward": "1", "conf/all/rp_filter": "0", "conf/default/rp_filter": "0"}.items():
            Path("/proc/sys/net/ipv4", setting).write_text(value)
        network = self
        stopped = threading.Event()

        class DnsHandler(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                query, connection = self.request
                if not stopped.wait(network.dns_delay):
                    connection.sendto(dns_response(query, network.names), self.client_address)

        self.serve(socketserver.ThreadingUDPServer((ROUTER, 53), DnsHandler))
        stack.callback(stopped.set)

    def serve(self, server: socketserver.BaseServer) -> None:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.stack.callback(server.server_close)
        self.stack.callback(server.shutdown)

    def new_namespace(self) -> int:
        with entered(None):
            namespace = os.open(CURRENT_NAMESPACE, os.O_RDONLY)
        self.stack.callback(os.close, namespace)
        ip(namespace, "link set lo up")
        return namespace

    def add_host(self) -> Host:
        number, address = next(self.unused)
        namespace = self.new_namespace()
        ip(
            self.router,
            f"link add name pod{number} type veth peer name eth0 netns /proc/{os.getpid()}/fd/{namespace}",
            f"link set pod{number} up",
            f"route add {address} dev pod{number}",
        )
        ip(
            namespace,
            f"address add {address}/32 dev eth0",
            "link set eth0 up",
            f"route add default via {ROUTER} dev eth0 onlink",
        )
        return Host(address, namespace)

    def drop(self, selector: str) -> None:
        """Silently drops the packets that an `ip rule` selector matches."""
        ip(self.router, f"rule add priority 10 {selector} blackhole")
        self.cuts.append(selector)

    def heal(self) -> None:
        ip(self.router, *(f"rule delete priority 10 {selector} blackhole" for selector in self.cuts))
        self.cuts.clear()

    def delay(self, round_trip: float) -> None:
        """Delays all packets between pods. They pass through this process, because some kernels lack netem."""
        device = os.open("/dev/net/tun", os.O_RDWR)
        self.stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"slow", IFF_TUN_NO_PI))
        stopped = threading.Event()
        thread = threading.Thread(target=echo_later, args=(device, round_trip / 2, stopped))
        ip(
            self.router,
            "link set slow txqueuelen 10000 up",
            "route add default dev slow table 100",
            "rule add priority 20 iif slow lookup main",
            f"rule add priority 21 from {POD_SUBNET} to {POD_SUBNET} lookup 100",
        )
        thread.start()
        self.stack.callback(thread.join)
        self.stack.callback(stopped.set)


def echo_later(device: int, seconds: float, stopped: threading.Event) -> None:
    packets: collections.deque[tuple[float, bytes]] = collections.deque()
    while not stopped.is_set():
        wait = max(packets[0][0] - time.monotonic(), 0) if packets else seconds
        if select.select([device], [], [], wait)[0]:
            packets.append((time.monotonic() + seconds, os.read(device, 65536)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


def dns_response(query: bytes, names: dict[str, str]) -> bytes:
    """Answers one question (RFC 1035, section 4.1). A known name has only an A record."""
    labels = []
    end = 12
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode())
        end += 1 + length
    address = names.get(".".join(labels))
    record = b""
    if address and query[end + 1 : end + 3] == b"\0\1":
        record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
    header = query[:2] + struct.pack("!5H", 0x8180 if address else 0x8183, 1, bool(record), 0, 0)
    return header + query[12 : end + 5] + record
