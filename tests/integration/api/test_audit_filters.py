"""The audit log records a cancel, and its filters accept what its tables show."""


def test_cancel_is_recorded_once_and_found_by_the_runs_short_id(api):
    client = api.client()
    session = client.create_session("shell")
    run, other = (client.submit(session, "true")["id"] for _ in range(2))
    for _ in range(2):
        client.cancel(run)
    client.cancel_many([run, other])
    assert [each["subject"] for each in client.audit(action="run.cancelled")] == [other, run]
    assert [each["subject"] for each in client.audit(subject=run[-8:])] == [run]


def test_subject_filter_accepts_a_workers_name(api):
    for worker in ("gpu-1.0123456789ab", "gpu-10.0123456789ab"):
        api.store.audit_log.record_action("key:a", "worker.drained", worker, {})
    assert [each["subject"] for each in api.client("admin").audit(subject="gpu-1")] == ["gpu-1.0123456789ab"]
