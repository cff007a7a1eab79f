"""The files of the pages."""

from importlib.resources import files
from pathlib import PurePath

from aiohttp import web

CONTENT_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


class Assets:
    """The `static` folders of this package and of further `packages`, as one folder in memory."""

    def __init__(self, *packages: str) -> None:
        self._bodies = {
            asset.name: asset.read_bytes()
            for package in ("zlb.browsers", *packages)
            for asset in (files(package) / "static").iterdir()
            if PurePath(asset.name).suffix in CONTENT_TYPES
        }

    def serve(self, name: str) -> web.Response:
        if name not in self._bodies:
            raise web.HTTPNotFound
        kind = CONTENT_TYPES[PurePath(name).suffix]
        return web.Response(body=self._bodies[name], content_type=kind, charset="utf-8")
