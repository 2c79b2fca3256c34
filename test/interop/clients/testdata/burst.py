"""Creates znodes at once. Arguments: LIBRARY ADDRESS TIMEOUT_SECONDS COUNT BYTES. See runProgram for the dialog."""

import asyncio
import sys

import aiozk
from kazoo.client import KazooClient


def await_start():
    print("connected", flush=True)
    sys.stdin.readline()


async def run_aiozk(address, timeout, paths, data):
    client = aiozk.ZKClient(address, session_timeout=timeout)
    await client.start()
    connection = client.session.conn
    await asyncio.to_thread(await_start)

    results = await asyncio.gather(*(client.create(path, data) for path in paths), return_exceptions=True)
    failed = sum(isinstance(result, Exception) for result in results)
    return failed, client.session.conn is not connection


def run_kazoo(address, timeout, paths, data):
    client = KazooClient(address, timeout=timeout)
    client.start()
    changes = []
    client.add_listener(changes.append)
    await_start()

    results = [client.create_async(path, data) for path in paths]
    for result in results:
        result.wait()
    return sum(not result.successful() for result in results), bool(changes)


def main():
    library, address = sys.argv[1:3]
    timeout, count, size = map(int, sys.argv[3:])
    arguments = (address, timeout, [f"/{i}" for i in range(count)], bytes(size))
    if library == "aiozk":
        failed, disconnected = asyncio.run(run_aiozk(*arguments))
    else:
        failed, disconnected = run_kazoo(*arguments)
    print(failed, str(disconnected).lower(), flush=True)


main()
