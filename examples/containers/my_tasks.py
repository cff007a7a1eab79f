"""The tasks that the peers of compose.yaml serve. Add your own here."""

import zlb


@zlb.task
def count_words(text: str) -> int:
    return len(text.split())
