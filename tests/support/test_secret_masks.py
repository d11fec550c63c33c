"""Which values are secrets, in which forms they are masked, and that masking loses nothing."""

import html
import json
import reprlib
import shlex
from base64 import b64encode
from pathlib import Path
from urllib.parse import quote, urlencode

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from simharness.support.secret_lookup import revealed
from simharness.support.secret_masks import REFERENCE, Secrets, text_of_reference
from simharness.support.secret_sources import candidates_of, secrets_from

VALUE = "Zq7 made/up\\'\"é-Xk29fLw03Jd8"
SECRETS = Secrets([("KEY", VALUE)])


def restored(text: str, value: str) -> str:
    return REFERENCE.sub(lambda reference: text_of_reference(reference, value) or "", text)


@pytest.mark.parametrize(
    "text",
    [
        f"a{VALUE}b",
        repr(VALUE),
        repr(repr(VALUE)),
        repr(VALUE.encode()),
        json.dumps(VALUE),
        quote(VALUE),
        urlencode({"key": VALUE}),
        shlex.quote(VALUE),
        html.escape(VALUE),
        VALUE.replace("'", "&#39;").replace('"', "&#34;"),
        reprlib.repr(VALUE + "a" * 8),
        reprlib.repr("a" * 5 + VALUE),
        f"{VALUE[:5]}…",
        VALUE[-12:],
    ],
    ids=range(14),
)
def test_escaped_and_cut_forms(text: str) -> None:
    masked = SECRETS.mask(text)
    assert not any(part in masked for part in ("Zq7", "made", "Xk29", "3Jd8")), masked
    assert restored(masked, VALUE) == text
    assert SECRETS.mask(masked) == masked


@pytest.mark.parametrize("user", ["a", "ab", "abc"])
def test_encoded_forms(user: str) -> None:
    data = f"{user}:{VALUE}".encode()
    for text in (b64encode(data).decode(), data.hex()):
        masked = SECRETS.mask(text)
        assert len(REFERENCE.sub("", masked)) <= 10
        assert restored(masked, VALUE) == text


@settings(max_examples=60, derandomize=True, database=None)
@given(st.lists(st.sampled_from(["aB1", "aB1aB1", "aB1aB1aB1aB1aB", "...", "a", " "])).map("".join))
def test_overlapping_matches_are_restored(text: str) -> None:
    value = "aB1aB1aB1aB1aB"
    masked = Secrets([("KEY", value)]).mask(text)
    assert value not in masked
    assert restored(masked, value) == text


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("PATH", "/missing/bin:/missing/sbin"),
        ("LANG", "en_US.UTF-8"),
        ("USER", "ada.lovelace"),
        ("PROJECT", str(Path(__file__).parent)),
        ("GITHUB_JOB", "properties"),
        ("MAX_TOKENS", "1000000"),
        ("API_TOKEN", "short"),
    ],
    ids=range(7),
)
def test_ordinary_variables(name: str, value: str) -> None:
    assert candidates_of(name, value) == []


def test_the_password_of_a_url_is_masked_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    url = "postgres://app:made%40up@localhost:5432/app"
    monkeypatch.setenv("DATABASE_URL", url)
    text = "made@up at postgres://app:made%40up@db/app"
    masked = secrets_from(candidates_of("DATABASE_URL", url)).mask_setting(text)
    assert masked == "{{secret:DATABASE_URL|password}} at postgres://app:{{secret:DATABASE_URL|password|url}}@db/app"
    assert revealed(masked) == text


@pytest.mark.parametrize(
    ("value", "part"),
    [
        ("host=db password=Tr0u&b4d;x dbname=inventory", "Tr0u&b4d;x"),
        ("host=db password = 'made up 7' dbname=inventory", "made up 7"),
        ("jdbc:postgresql://db/shop?user=inventory&password=Gx82%40kq", "Gx82@kq"),
        ("jdbc:sqlserver://db;user=inventory;Pwd=Gx82 kq;encrypt=true", "Gx82 kq"),
        ("https://api/inventory?api_key=Gx82+kq&page=2", "Gx82+kq"),
        ("Bearer k8Jd72mQp0", "k8Jd72mQp0"),
    ],
    ids=range(6),
)
def test_a_credential_in_a_value_is_masked_alone(monkeypatch: pytest.MonkeyPatch, value: str, part: str) -> None:
    monkeypatch.setenv("UPSTREAM", value)
    secrets = secrets_from(candidates_of("UPSTREAM", value))
    assert REFERENCE.fullmatch(secrets.mask(part))
    assert revealed(secrets.mask(part)) == part
    assert secrets.mask("inventory") == "inventory"


def test_a_key_is_masked_unless_it_is_an_ordinary_word() -> None:
    secrets = Secrets([("KEY", "Zq7Lm2Xw9"), ("WORD", "message")])
    assert secrets.mask_fields({"Zq7Lm2Xw9": 3, "message": 4}) == {"{{secret:KEY}}": 3, "message": 4}
    assert secrets.mask_fields({"kind": "Zq7Lm2Xw9"}) == {"kind": "{{secret:KEY}}"}
