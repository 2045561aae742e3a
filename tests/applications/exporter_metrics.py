"""redis_exporter scrapes each node, and reports the metrics that common dashboards use."""

import contextlib
import urllib.request

import redis
from support import background, free_port, redis_urls, same

POSITIVE = [
    "redis_connected_clients",
    "redis_memory_used_bytes",
    "redis_commands_processed_total",
    "redis_net_input_bytes_total",
    "redis_keyspace_hits_total",
    "redis_config_maxclients",
    'redis_commands_total{cmd="set"}',
    'redis_errors_total{err="WRONGTYPE"}',
    'redis_db_keys{db="db5"}',
]
PRESENT = ["redis_uptime_in_seconds", "redis_blocked_clients", "redis_evicted_keys_total", "redis_slowlog_length"]


def scrape(url):
    port = free_port()
    address = f"127.0.0.1:{port}"
    with (
        background("prometheus-redis-exporter", "-redis.addr", url, "-web.listen-address", address, port=port),
        urllib.request.urlopen(f"http://{address}/metrics") as page,
    ):
        samples = [line.rsplit(" ", 1) for line in page.read().decode().splitlines() if not line.startswith("#")]
    return {name: float(value) for name, value in samples}


for url in redis_urls():
    client = redis.from_url(url, db=5)
    for number in range(50):
        client.set(f"item:{number}", number)
        client.get(f"item:{number}")
    with contextlib.suppress(redis.ResponseError):
        client.lpop("item:0")

    metrics = scrape(url)
    same(metrics["redis_up"], 1, "redis_up")
    same(metrics.get('redis_exporter_last_scrape_error{err=""}'), 0, "scrape errors")
    same([name for name in POSITIVE if not metrics.get(name)], [], "missing or zero metrics")
    same([name for name in PRESENT if name not in metrics], [], "missing metrics")
