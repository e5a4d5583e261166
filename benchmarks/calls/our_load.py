"""Our client: `our_load call ADDRESS CALLS [krb5…]` and `our_load call-aio ADDRESS CALLS N`.

`call-aio` makes the calls from N concurrent tasks. Both print the seconds that the calls took.
"""

import asyncio
import sys
import time

from sunrpc_calc._generated.calc import CALC_V1AsyncClient, CALC_V1Client, operands


def _call(address: str, calls: int, protection: str | None = None) -> float:
    from rpcgen_py.runtime.auth.kerberos import PROTECTIONS, Kerberos
    from rpcgen_py.runtime.transport.client.connect import connect

    auth = protection and Kerberos("calc@localhost", protection=PROTECTIONS[protection])
    with CALC_V1Client(connect(address, auth=auth or None)) as calculator:
        add = calculator.ADD
        assert add(operands(5, 3)) == 8
        start = time.perf_counter()
        for _ in range(calls):
            add(operands(5, 3))
        return time.perf_counter() - start


async def _call_aio(address: str, calls: int, tasks: int) -> float:
    from rpcgen_py.runtime.transport.client.connect import connect_async

    async with CALC_V1AsyncClient(await connect_async(address)) as calculator:

        async def worker(count: int) -> None:
            for _ in range(count):
                await calculator.ADD(operands(5, 3))

        await worker(1)
        start = time.perf_counter()
        await asyncio.gather(*(worker(calls // tasks) for _ in range(tasks)))
        return time.perf_counter() - start


def main() -> None:
    """Print how long the calls took."""
    match sys.argv[1:]:
        case ["call", address, calls, *protection]:
            print(_call(address, int(calls), *protection))
        case ["call-aio", address, calls, tasks]:
            import uvloop

            print(uvloop.run(_call_aio(address, int(calls), int(tasks))))


if __name__ == "__main__":
    main()
