"""Serve `/openapi.json`, and Swagger UI at `/docs` from files installed with the server."""

from collections.abc import Sequence
from functools import cache

from fastapi import APIRouter, FastAPI
from fastapi.openapi.docs import get_swagger_ui_html
from starlette.responses import Response
from starlette.staticfiles import StaticFiles

from oah.api.openapi.document import build_openapi
from oah.api.openapi.responses import JSON
from oah.api.schemas.responses import json_bytes


def install_docs(app: FastAPI, routers: Sequence[APIRouter], version: str) -> None:
    """Add the documentation routes. The document is built on first use, outside the event loop."""
    # A relative server URL keeps the prefix of a proxy.
    encoded = cache(lambda: json_bytes({**build_openapi(routers, version), "servers": [{"url": "."}]}))

    @app.get("/openapi.json", include_in_schema=False)
    def get_openapi() -> Response:
        return Response(encoded(), media_type=JSON)

    @app.get("/docs", include_in_schema=False)
    async def get_browser() -> Response:
        return get_swagger_ui_html(
            title="OAH API",
            openapi_url="openapi.json",
            swagger_js_url="docs/assets/swagger-ui-bundle.js",
            swagger_css_url="docs/assets/swagger-ui.css",
            swagger_favicon_url="data:,",
            swagger_ui_parameters={"validatorUrl": None, "filter": True, "showExtensions": False},
        )

    app.mount("/docs/assets", StaticFiles(packages=[("fastapi_swagger", "resources")]))
