"""A person with write access to a repository on Gitea."""

import httpx

from tests.support.waiting import eventually


class Writer:
    """A writer, who is not the token's account."""

    def __init__(self, gitea, repo):
        form = {"user_name": "ann", "email": "ann@example.test", "password": "test-password", "retype": "test-password"}
        httpx.post(f"{gitea.url}/user/sign_up", data=form, trust_env=False, timeout=120)
        path = f"/repos/bot/{repo.name}"
        gitea.http.put(f"{path}/collaborators/ann", json={"permission": "write"}).raise_for_status()
        token = {"name": "test", "scopes": ["all"]}
        created = gitea.http.post("/users/ann/tokens", json=token, auth=("ann", "test-password")).raise_for_status()
        self.gitea, self.path, self.headers = gitea, path, {"Authorization": f"token {created.json()['sha1']}"}

    def send(self, method, path, /, **body):
        return self.gitea.http.request(method, f"{self.path}/{path}", json=body or None, headers=self.headers)

    def call(self, method, path, /, **body):
        return self.send(method, path, **body).raise_for_status().json()

    def read(self, number, text):
        comments = f"issues/{number}/comments"

        def find():
            return [each["body"] for each in self.call("GET", comments) if text in each["body"]]

        return eventually(find, within=200, every=0.5, description=text)[0]
