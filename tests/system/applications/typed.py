"""A program for type checkers. They must report exactly the lines that are marked as wrong."""

from collections.abc import Iterator

from oah.client import AsyncClient, Client, Event, KeyedSession, Refusal, documents


def written_for_0_7_0(client: Client) -> str:
    session: documents.Session = client.create_session("shell", idempotency_key="a")
    run = client.submit(session_id=session, input="true")
    events: Iterator[Event] = client.stream(run)
    for event in events:
        if event.type in ("run.output", "a.later.type"):
            print(event.data["text"], event.data.get("anything"), Event(1, "run.output", {"own": 1}))
    if question := client.run(run)["question"]:
        client.send_input(run, question["choices"][0]["key"], question=question["number"])
    return client.execute("true", agent="shell", labels={"a": "b"}, max_retries=1)["status"]


def follow(client: Client) -> None:
    for event in client.events(client.submit(KeyedSession("ticket-7", "codex", permissions="ask"), "Hello")):
        if event["type"] == "run.output":
            print(event["data"]["text"].upper())
            print(event["data"]["txet"])  # wrong
        elif event["type"] == "run.failed" and "error" in event["data"]:
            print(event["data"]["error"]["code"])
        elif event["type"] == "run.outptu":  # wrong
            return


async def decide(question: documents.Question) -> Refusal:
    return Refusal(question["text"])


async def converse(client: AsyncClient) -> None:
    result = await client.execute("Hello", on_text=print, on_question=decide)
    await client.execute("Hello", on_question=lambda _: True)  # wrong
    async for event in client.events(result):
        if event["type"] == "run.started":
            print(event["data"]["worker"])  # wrong
