"""The lexer for command lines."""

from zlb.commands.line.shell_syntax import list_tokens


def test_a_comment_begins_only_at_the_start_of_a_word():
    assert [token.text for token in list_tokens("cat a#1 b # c")] == ["cat", "a#1", "b"]
