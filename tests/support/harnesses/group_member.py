"""A queue group's worker on nats-py. It appends each payload to a ledger, and crashes on `harmful`.

Usage: `python group_member.py URL ADDRESS GROUP LEDGER`. The group `billing` acknowledges with DELETE.
"""

import asyncio
import os
import sys

import nats


async def serve(url, address, group, ledger):
    client = await nats.connect(url)

    async def work(message):
        if message.data == b"harmful":
            os._exit(1)
        await asyncio.sleep(0.03)
        os.write(ledger, message.data + b"\n")
        if group == "billing":
            await client.request(f"$mq9.AI.MAILBOX.DELETE.{address}.{message.headers['mq9-msg-id']}", b"", timeout=60)
        else:
            await message.ack()

    await client.subscribe(f"$mq9.AI.MAILBOX.MSG.{address}", queue=group, cb=work)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:4], os.open(sys.argv[4], os.O_WRONLY | os.O_APPEND | os.O_CREAT)))
