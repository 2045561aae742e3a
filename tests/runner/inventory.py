"""Finds scripts under tests/ that nothing runs."""

from runner.catalogue import SUBJECTS

SUFFIXES = {".py", ".mjs", ".js", ".rb", ".php", ".sh"}

# No file below these is a check of its own, apart from the test_*.py that pytest collects.
SUPPORT_DIRECTORIES = ["applications/suite_hooks", "clients/families", "data", "harness", "lifecycle", "runner"]

# The files of the other directories that checks import or start.
SUPPORT = {
    ".": "conftest.py",
    "applications": """
        bullmq_jobs.mjs celery_tasks.py consumer_group.py dalli_cache.rb django_cache.py django_channels.py
        dramatiq_actors.py exporter_metrics.py flask_limits.py huey_tasks.py node_libraries.mjs php_sessions.py
        redis_py_cache.py redis_py_lock.py rq_jobs.py session.php sidekiq_jobs.rb suite_expectations.py suite_runner.py
        support.py support.rb
    """,
    "clients": """
        checked.py cluster.py confined.py dashboard_cluster.mjs dashboard_faults.mjs dashboard_jobs.mjs
        dashboard_keys.mjs dashboard_page.mjs dashboard_rights.mjs dashboard_strong.mjs every_kind.py grammar.py
        ioredis_bridge.js redis_source.py redis_target.py resp.py stock_clients.mjs strong_cluster.py webhooks.py
        workload_ioredis.py workload_memcached.py workload_parts.py workload_redis.py
    """,
    "clients/libraries": "predis.php",
    "clients/sentinel": "celery_tasks.py node_clients.mjs producer.py redis_py.py sidekiq_jobs.rb",
    "experiments": """
        backlog_bullmq.mjs generator.py history.py hosts.py kubernetes_control_plane.py kubernetes_kubelet.py
        memory_commands.py netns.py queue_bullmq.mjs queue_celery.py replicated_servers.py servers.py sites.py stage.py
    """,
}


def is_support(path):
    if any(path.is_relative_to(directory) for directory in SUPPORT_DIRECTORIES):
        return not path.name.startswith("check_")

    return path.name in SUPPORT.get(str(path.parent), "").split()


def unknown_scripts(directory):
    checks = {file for scripts in SUBJECTS.values() for script in scripts for file in script.files()}
    paths = [path.relative_to(directory) for path in directory.rglob("*") if path.suffix in SUFFIXES]

    return sorted(path for path in paths if not (str(path) in checks or path.match("test_*.py") or is_support(path)))
