"""Measures one collection on one running server, for large-collections.sh, which describes the phases and the columns.

Requests are made from a template and replies are not parsed element by element, so that the client needs little CPU.
"""

import argparse
import os
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable, Iterator

PART = 1000
KEY = "large"
# Every element begins with this, and nothing else in a reply has it.
MARK = b"item:"
LENGTH = {"list": "LLEN", "hash": "HLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN"}
PROBE_PAUSE_SECONDS = 0.02
# A server that uses less than this share of a core serves only the probe.
IDLE_SHARE = 0.06
BACKGROUND_SECONDS_MAX = 600

Word = bytes | str | int


def encode(*words: Word) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join([b"$%d\r\n%b\r\n" % (len(part), part) for part in parts])


class Client:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def exchange(self, requests: bytes) -> bytes:
        """Returns the raw replies, whose end a PING marks. Exits at an error."""
        self.socket.sendall(requests + encode("PING"))
        replies = b""
        while not replies.endswith(b"+PONG\r\n"):
            replies += self.socket.recv(1 << 16) or sys.exit("the server has closed the connection")
        error = (b"\n" + replies).find(b"\n-")
        if error >= 0:
            sys.exit(replies[error:].splitlines()[0].decode())
        return replies

    def call(self, *words: Word) -> bytes:
        return self.exchange(encode(*words))


class Collection:
    def __init__(self, client: Client, kind: str, elements: int) -> None:
        self.client, self.kind, self.elements = client, kind, elements

    def check_length(self, expected: int) -> None:
        length = int(self.client.call(LENGTH[self.kind], KEY).split()[0][1:])
        if length != expected:
            sys.exit(f"the {self.kind} has {length} elements instead of {expected}")

    def load(self) -> None:
        numbers = [b"########%03d" % index for index in range(PART)]
        template = {
            "list": encode("RPUSH", KEY, *(MARK + it for it in numbers)),
            "hash": encode("HSET", KEY, *(word for it in numbers for word in (MARK + it, it))),
            "set": encode("SADD", KEY, *(MARK + it for it in numbers)),
            "zset": encode("ZADD", KEY, *(word for it in numbers for word in (it, MARK + it))),
            "stream": b"".join(encode("XADD", KEY, it + b"-1", "value", MARK + it) for it in numbers),
        }[self.kind]
        for part in range(self.elements // PART):
            self.client.exchange(template.replace(b"########", b"%08d" % part))
        self.check_length(self.elements)

    def parts(self) -> Iterator[bytes]:
        if self.kind in ("hash", "set"):
            cursor = b""
            while cursor != b"0":
                reply = self.client.call("HSCAN" if self.kind == "hash" else "SSCAN", KEY, cursor or 0, "COUNT", PART)
                cursor = reply.split(maxsplit=3)[2]
                yield reply
        else:
            command = {"list": "LRANGE", "zset": "ZRANGE", "stream": "XRANGE"}[self.kind]
            for first in range(0, self.elements, PART):
                yield self.client.call(command, KEY, first, first + PART - 1)

    def read(self) -> None:
        count = sum(part.count(MARK) for part in self.parts())
        if count < self.elements:
            sys.exit(f"only {count} of {self.elements} elements were read")

    def trim(self) -> None:
        kept = self.elements // 10
        surplus = self.elements - kept
        if self.kind == "list":
            self.client.call("LTRIM", KEY, surplus, -1)
        elif self.kind == "zset":
            self.client.call("ZREMRANGEBYSCORE", KEY, "-inf", surplus - 1)
        elif self.kind == "stream":
            self.client.call("XTRIM", KEY, "MAXLEN", kept)
        else:
            command, lines_each = ("HDEL", 4) if self.kind == "hash" else ("SREM", 2)
            parts = self.parts()
            while surplus:
                if names := next(parts).split()[5::lines_each][:surplus]:
                    self.client.call(command, KEY, *names)
                    surplus -= len(names)
        self.check_length(kept)

    def delete(self) -> None:
        self.client.call("DEL", KEY)
        self.check_length(0)


def cpu_seconds(process: Path) -> float:
    fields = (process / "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def await_idle(process: Path) -> tuple[float, bool]:
    """Returns the CPU time at which the server became idle, and whether it did."""
    window, samples = int(os.environ.get("IDLE_SECONDS", 3)), [cpu_seconds(process)]
    for _ in range(BACKGROUND_SECONDS_MAX):
        if len(samples) > window and samples[-1] - samples[-1 - window] <= IDLE_SHARE * window:
            return samples[-1 - window], True
        time.sleep(1)
        samples.append(cpu_seconds(process))
    return samples[-1], False


def probe(port: int, process: Path, done: threading.Event) -> tuple[float, int]:
    """Returns the longest request on another key in seconds, and the most resident memory in bytes."""
    client, longest, pages, turn = Client(port), 0.0, 0, 0
    while turn == 0 or not done.wait(PROBE_PAUSE_SECONDS):
        begun = time.monotonic()
        client.exchange(encode("GET", "other") if turn % 2 else encode("SET", "other", turn))
        longest = max(longest, time.monotonic() - begun)
        pages = max(pages, int((process / "statm").read_text().split()[1]))
        turn += 1
    return longest, pages * os.sysconf("SC_PAGE_SIZE")


def measure(phase: Callable[[], None], port: int, process: Path) -> str:
    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        probing = pool.submit(probe, port, process, done)
        try:
            begun, before = time.monotonic(), cpu_seconds(process)
            phase()
            seconds, cpu = time.monotonic() - begun, cpu_seconds(process) - before
            after, is_idle = await_idle(process)
        finally:
            done.set()
    wait, peak = probing.result()
    return f"{seconds:8.3f} {cpu:8.2f} {after - before:8.2f}{' ' if is_idle else '+'}{peak >> 20:9} {wait * 1000:8.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("type", choices=LENGTH)
    parser.add_argument("elements", type=int)
    parser.add_argument("server")
    parser.add_argument("port", type=int)
    parser.add_argument("pid", type=int)
    options = parser.parse_args()
    if options.elements <= 0 or options.elements % PART:
        parser.error(f"the number of elements must be a positive multiple of {PART}")
    process = Path("/proc", str(options.pid))
    collection = Collection(Client(options.port), options.type, options.elements)
    await_idle(process)
    for phase in (collection.load, collection.read, collection.trim, collection.delete):
        figures = measure(phase, options.port, process)
        print(f"{options.type:7} {options.elements:9} {options.server:9} {phase.__name__:7} {figures}", flush=True)


if __name__ == "__main__":
    main()
