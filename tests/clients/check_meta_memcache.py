"""Checks compare-and-swap with meta-memcache, which reads only 32 bits of a token, under --memcached-cas-bits 32."""

from checked import passed, same
from meta_memcache import CacheClient, ServerAddress, connection_pool_factory_builder
from pymemcache.client.base import Client

from cluster import cluster


def connect(node):
    return CacheClient.cache_client_from_servers(
        servers=[ServerAddress(host=node.host, port=node.memcached)],
        connection_pool_factory_fn=connection_pool_factory_builder(),
    )


with cluster(3, "--memcached-port", "0", "--memcached-cas-bits", "32") as nodes:
    first, second = connect(nodes[0]), connect(nodes[1])
    text_client = Client((nodes[2].host, nodes[2].memcached))
    for key in (f"key{n}" for n in range(50)):
        first.set(key, "old", ttl=60)
        _, token = first.get_cas(key)
        same(0 < token < 2**32, True, f"the token {token}")
        same(int(text_client.gets(key)[1]), token, "the token through another node and protocol")
        second.touch(key, ttl=120)
        same(second.set(key, "won", ttl=60, cas_token=token), True, "the current token, after a touch")
        same(first.set(key, "lost", ttl=60, cas_token=token), False, "an outdated token")
        same(first.delete(key, cas_token=token), False, "a delete with an outdated token")
        same(first.get(key), "won", "the value")
print(passed())
