"""Django Channels layers on different nodes exchange direct and group messages."""

import asyncio

from channels_redis.core import RedisChannelLayer
from redis import Redis
from support import redis_urls, same


async def main():
    urls = redis_urls()
    layers = [RedisChannelLayer([url]) for url in urls]
    members = [(layer, await layer.new_channel()) for layer in layers]
    for layer, channel in members:
        await layer.group_add("chat", channel)
    for n in range(10):
        message = {"type": "chat.message", "text": f"Zoë {n}"}
        received = asyncio.gather(*(layer.receive(channel) for layer, channel in members))
        await layers[n % 3].group_send("chat", message)
        same(await received, [message] * 3, "the group message")

    layer, channel = members[2]
    await layers[0].group_discard("chat", channel)
    await layers[1].group_send("chat", {"type": "group"})
    await layers[0].send(channel, {"type": "direct"})
    same(await layer.receive(channel), {"type": "direct"}, "the first message after leaving the group")

    await layer.flush()
    same(Redis.from_url(urls[0]).keys("asgi*"), [], "keys after a flush")


asyncio.run(asyncio.wait_for(main(), 60))
