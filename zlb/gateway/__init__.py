"""The HTTP side of a gateway, on aiohttp (the `gateway` extra)."""
