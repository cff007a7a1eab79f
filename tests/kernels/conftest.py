import pytest

from zlb.kernels.hashes import search


@pytest.fixture(autouse=True)
def forbid_fallback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail if a loop fails its proof. The next variant would give the right answer, and hide the fault."""
    monkeypatch.setattr(
        search, "warn_of_fault", lambda *words: pytest.fail(f"a loop failed its proof: {words}")
    )
