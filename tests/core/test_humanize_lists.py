"""How lists of names read in messages."""

import pytest

from zlb.core.humanize import join_words, list_some


@pytest.mark.parametrize(("names", "text"), [("a", "a"), ("ab", "a and b"), ("abc", "a, b and c")])
def test_the_last_word_is_joined_with_and(names: str, text: str) -> None:
    assert join_words(list(names)) == text


@pytest.mark.parametrize(("names", "text"), [("", ""), ("ab", "a, b"), ("abcde", "a, b and 3 more")])
def test_names_beyond_the_limit_are_counted(names: str, text: str) -> None:
    assert list_some(list(names), 2) == text
