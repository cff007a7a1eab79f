"""`zlb-submit --words FILE`: prints the word that was hashed, or what makes no sense."""

import pytest

MD5_OF_PASSWORD = "5f4dcc3b5aa765d61d8327deb882cf99"


@pytest.fixture
def words(tmp_path):
    path = tmp_path / "words.txt"
    path.write_text("secret\nletmein\npassword\n")
    return str(path)


@pytest.mark.slow
def test_a_word_is_printed_with_its_line(call, words):
    found = call("submit", "--local", "1", "--words", words, "--algo", "md5", "--digest", MD5_OF_PASSWORD)
    assert (found.exit_code, found.stdout) == (0, f"3\t{MD5_OF_PASSWORD}\tpassword\n")
    assert "found after 3 tries" in found.stderr
    puzzle = f'md5("pass" + X) = "{MD5_OF_PASSWORD}"'
    missing = call("submit", "--local", "1", "--words", words, "--like", puzzle)
    assert (missing.exit_code, missing.stdout) == (3, "")


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ("-d 1 --range 1:9", "--words and --range cannot be combined"),
        ("-d 1 --verify none", "--words and --verify cannot be combined"),
        ("--algo spin", "kernel spin searches integers"),
        ("--algo md5", "the search has no goal"),
    ],
)
def test_what_makes_no_sense_is_one_line(call, words, arguments, why):
    refused = call("submit", "--local", "1", "--words", words, *arguments.split())
    assert refused.exit_code == 2 and why in refused.stderr
