"""A controller that is built from settings polls a watched repository, and a forge that hangs does not depose it."""

import threading
from contextlib import closing
from datetime import timedelta

from oah.bootstrap.controller import build_controller
from oah.bootstrap.maintenance.jobs import create_job_queue
from oah.core.specs.watch import WatchSpec
from oah.features.watches.duties import build_forge_access
from oah.features.watches.services.definitions import WatchService
from oah.resources.process import load_admission_rules, open_adapters
from oah.runtime.group import ComponentGroup
from oah.runtime.leadership import Leadership
from oah.settings import Settings
from tests.support import eventually
from tests.support.mocks.mock_forge import TOKEN, MockForge, serve


def test_leader_polls_outside_its_hang_detection(sqlite_url, tmp_path, monkeypatch):
    tracked, track_pass = set(), Leadership.track_pass
    monkeypatch.setattr(
        Leadership, "track_pass", lambda self: tracked.add(threading.current_thread().name) or track_pass(self)
    )
    with serve(MockForge("gitea")) as forge:
        options = {
            "secrets_key": "dummy-" * 8,
            "worker": {"repositories": [forge.origin]},
            "api_url": "http://127.0.0.1:1",
        }
        settings = Settings(database_url=sqlite_url, redis_url="memory://", data_dir=tmp_path, **options)
        with closing(open_adapters(settings, {}, process="controller")) as resources:
            repo, store, rules = forge.create(), resources.store, load_admission_rules(settings)
            resources.secrets.put("default", "GIT", TOKEN, by="test")
            store.repositories.put_repository("default", "shop", {"url": repo.url, "secret": "GIT"}, by="test")
            service = WatchService(
                store=store, access=build_forge_access(resources), clock=resources.clock, ids=resources.ids, rules=rules
            )
            service.start("default", "shop", WatchSpec.parse({"session": {"agent": "codex-acp"}}), by="test")
            issue = repo.open()
            repo.label(issue)
            components = build_controller(resources, endpoint=None, jobs=create_job_queue(resources))
            group = ComponentGroup(components, clock=resources.clock)
            group.start()
            try:
                [status] = eventually(lambda: issue.comments, within=120, description="the status comment")
            finally:
                group.stop(timedelta(seconds=30))
            [session] = store.sessions.list_sessions(None).items
    assert session.queued_count == 1 and f"http://127.0.0.1:1/console/#/sessions/{session.id}" in status.text
    assert "watches" not in tracked and tracked
