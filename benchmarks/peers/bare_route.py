"""A FastAPI route that commits one row: the floor for a durable submit over HTTP.

Usage: `python -m benchmarks.peers.bare_route DATABASE_URL PORT`.
"""

import sys

import psycopg
import uvicorn
from fastapi import FastAPI
from pydantic import BaseModel


class Job(BaseModel):
    """The request body."""

    input: str


def serve(database_url: str, port: int) -> None:
    """Serve `POST /jobs` until the process is stopped."""
    connection = psycopg.connect(database_url, autocommit=True)
    connection.execute("CREATE TABLE bare_jobs (id bigserial PRIMARY KEY, input text)")
    app = FastAPI()

    @app.post("/jobs")
    def submit(job: Job) -> dict[str, int]:
        rows = connection.execute("INSERT INTO bare_jobs (input) VALUES (%s) RETURNING id", [job.input]).fetchall()
        return {"id": rows[0][0]}

    uvicorn.run(app, port=port, log_level="warning")


if __name__ == "__main__":
    serve(sys.argv[1], int(sys.argv[2]))
