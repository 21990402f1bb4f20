"""Create sessions and runs over HTTP."""


def new_session(http, **fields):
    answer = http.post("/v1/sessions", json={"agent": "shell", **fields})
    assert answer.status_code == 201, answer.text
    return answer.json()


def submit(http, session_id, text="echo hi", headers=None, **fields):
    return http.post(f"/v1/sessions/{session_id}/runs", json={"input": text, **fields}, headers=headers)


def problem(answer, status, code):
    assert answer.status_code == status, answer.text
    assert answer.headers["content-type"] == "application/problem+json"
    document = answer.json()
    assert document["code"] == code
    assert document["status"] == status
    assert document["title"]
    assert document["detail"]
    return document
