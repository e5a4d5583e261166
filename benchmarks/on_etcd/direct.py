"""A Python program that uses etcd directly. Each of its tasks makes one call at a time.

    python -m benchmarks.on_etcd.direct PORT put|get TASKS SECONDS

It prints the number of responses, and the median latency in microseconds. Its HTTP client is
pyqwest, the fastest public one, with only the code that gRPC needs.
"""

import asyncio
import statistics
import sys
import time

from pyqwest import Headers, HTTPTransport, HTTPVersion, Request

from kvstore.kvd._generated import etcd_pb2 as pb

KEY, VALUE = b"/kv/key", bytes(256)
HEADERS = Headers([("content-type", "application/grpc"), ("te", "trailers")])


async def work(transport: HTTPTransport, url: str, deadline: float, latencies: list[float]) -> None:
    """Make calls until the deadline."""
    is_put = url.endswith("Put")
    while (start := time.perf_counter()) < deadline:
        request = pb.PutRequest(key=KEY, value=VALUE) if is_put else pb.RangeRequest(key=KEY)
        message = request.SerializeToString()
        # gRPC sends a flag (0: not compressed) and the length before each message.
        body = b"\0" + len(message).to_bytes(4, "big") + message
        response = await transport.execute(Request("POST", url, HEADERS, body))
        data = b"".join([bytes(chunk) async for chunk in response.content])
        if response.trailers.get("grpc-status") != "0":
            raise RuntimeError("etcd rejected a call")
        (pb.PutResponse if is_put else pb.RangeResponse).FromString(data[5:])
        latencies.append(time.perf_counter() - start)


async def main(port: str, call: str, tasks: int, seconds: float) -> None:
    """Run all tasks concurrently."""
    transport = HTTPTransport(http_version=HTTPVersion.HTTP2, enable_gzip=False)
    url = f"http://127.0.0.1:{port}/etcdserverpb.KV/{'Put' if call == 'put' else 'Range'}"
    latencies: list[float] = []
    deadline = time.perf_counter() + seconds
    await asyncio.gather(*(work(transport, url, deadline, latencies) for _ in range(tasks)))
    print(len(latencies), statistics.median(latencies) * 1e6)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3]), float(sys.argv[4])))
