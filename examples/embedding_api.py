"""A web API in front of the peers that serve embedding_model.py (docs/guides/requests.md)."""

from fastapi import FastAPI, HTTPException

import zlb

app = FastAPI()
serving = zlb.Grid().options(balance=True, timeout=5, queue_timeout=0.5)


@app.get("/embed")
async def embed(text: str) -> list[float]:
    try:
        vector = await serving.submit("embed", text)
    except (zlb.Refused, zlb.Unreachable, zlb.WorkerLost, TimeoutError) as error:
        raise HTTPException(503, str(error)) from error
    return vector.tolist()
