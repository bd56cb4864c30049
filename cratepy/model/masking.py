"""Masks passwords, keys and tokens in a statement before its text or its error is stored, displayed or logged.

The text is tokenized, so a secret is found regardless of quotes, comments and spacing, and an expression that computes
one is masked as a whole. The text need not be valid SQL, because mistyped statements are logged too. For that reason
this module has its own tokenizer, which accepts any input.

A secret is either a part of a URL, as in ``s3://key:secret@bucket``, or the value after a telling name, as in
``password = 'a' || 'b'``. The kind of statement decides which names count, and where a value ends.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cratepy.model.token_secrets import TOKEN_PREFIX, TOKEN_SECRET
from cratepy.support.nested_comments import blank_nested_comments

#: Tokens of a statement that are searched for secrets one by one. Beyond them, a secret masks all that follows it.
MASKED_TOKENS_MAX: Final = 1_000

_STARS: Final = "********"
MASK: Final = f"'{_STARS}'"

_TOKEN: Final = re.compile(
    r"""(?P<comment>--[^\r\n]*|/\*.*?\*/)
    |(?P<string>[eE]'(?>[^'\\]++|\\.|'')*+'|(?![eE])\w?'(?>[^']++|'')*+'|\$(?P<tag>(?:[^\W\d]\w*)?)\$.*?\$(?P=tag)\$)
    |(?P<quoted>"(?>[^"]++|"")*+"|`[^`]*+`)
    |(?P<unclosed>(?:[eE]?'|["`]|/\*|\$(?:[^\W\d]\w*)?\$).*)
    |(?P<address>\w++://\S*)
    |(?P<word>[\w$]++)
    |(?P<sign>=>|:=|\|\||\S)""",
    re.VERBOSE | re.DOTALL,
)
_NAMES: Final = r"pass|pas+(?:w|phrase)\w{0,9}|pwd|secret\w{0,9}|token|key|key_id|credentials?|identified"
#: Matches the end of the name of an option whose value is secret.
_SECRET_NAME: Final = re.compile(rf"(?:{_NAMES})[\s=>]*\Z")
#: Options that are secret in statements about repositories and subscriptions only.
_SECRET_OPTIONS: Final = frozenset({"account", "client_id", "client_email", "connection"})
#: Matches the name of a secret in text that cannot be tokenized reliably.
_NAME_IN_TEXT: Final = re.compile(
    (
        rf"""(?:{_NAMES}|connection|account|client_id|client_email)\b(?:["'`]?\s*+(?:=>?|:=?)\s*+|\s*+(?=[eE]?['"$]|"""
        r"""/\*|--))"""
    ),
    re.IGNORECASE,
)
#: Matches a secret parameter of a URL or connection string. A password may contain ``&``, so it extends to the end.
_PARAMETER: Final = re.compile(
    r"(?:password|pwd|accountkey)\s*+=\s*+(.+)|[?&;][\w-]{0,30}(?:sig|signature|token|key|keyid|secret|"
    r"credential)=([^&]+)"
    r"|upload://([\w-]+)",
    re.IGNORECASE | re.DOTALL,
)
#: Matches the name of a secret that is followed by a parameter, in text of lower case.
_NAME_AND_PARAMETER: Final = re.compile(
    rf"(?:{_NAMES}|connection|account|client_id|client_email)\b[^,]{{0,200}}?(?:\?|\$\d)"
)
#: Every statement with a secret contains one of these substrings.
_HINTS: Final = (
    *("pass", "pwd", "secret", "token", "key", "credential", "://"),
    *("user", "role", "connection", "repository", "receiver"),
)
_HINTS_IN_DATA: Final = ("password", "secret", "://", "=>")
_DATA_STATEMENT: Final = re.compile(
    r"\s*+(?:(?P<rows>insert\s+into\s[^';]*?\bvalues\s*\()|(?:select|insert|update|delete|merge|with)\b)"
)
_OBJECTS_WITH_SECRETS: Final = frozenset({"user", "role", "repository", "subscription", "server"})
_DATA_WORDS: Final = frozenset({"select", "insert", "update", "delete", "merge", "table", "view"})
_GRANT_WORDS: Final = frozenset({"grant", "deny", "revoke"})
#: The words that follow the name of a user, which may end like the name of a secret.
_AFTER_USER_NAME: Final = frozenset({"with", "set", "reset", "connection", "valid", "login", "nologin"})
_ASSIGNMENTS: Final = frozenset({"=", "=>", ":=", ":", "by", "to"})
_BUILDERS: Final = frozenset({"||", "concat", "concat_ws", "format", "replace"})
_NO_SECRET: Final = re.compile(r"\?|\$\d+|null")
_BEFORE_BODY: Final = re.compile(r"\b(?:do|pg_temp)\b", re.IGNORECASE)
_ESCAPED_QUOTE: Final = re.compile(r"['\\]'")
_URL_TAIL: Final = re.compile(r"""://[^\s'"]++""")
_WORD: Final = re.compile(r"[^\W_]+")

_Span = tuple[int, int, str]


class _Token(NamedTuple):
    """A token of the SQL text and its offsets in that text."""

    kind: str
    #: In lower case and without quotes; ``start`` and ``end`` include them.
    text: str
    start: int
    end: int


class _StatementKind(NamedTuple):
    """What a statement seems to be, judging by its words alone."""

    #: It is about something that has credentials, such as a user, a repository or a receiver.
    is_definition: bool
    is_about_user: bool
    is_receiver: bool
    is_copy: bool


def mask_secrets(text: str) -> str:
    """Return a statement or URL with its secrets masked."""
    return split_secrets(text)[0]


def mask_address(address: str) -> str:
    """Return the path or URL of a file with its credentials masked. A path has none."""
    if "://" not in address:
        return address
    return mask_tokens(_replace_spans(address, sorted(_find_secrets_in_url(address, 0, len(address)))))


def mask_prose(text: str) -> str:
    """Return a message or traceback with its named tokens and the credentials of its URLs masked."""
    return mask_tokens(_URL_TAIL.sub(lambda url: mask_address(url[0]), text))


def is_secret_option(name: str) -> bool:
    """Return True if the value of an option with this name is a secret."""
    return _SECRET_NAME.search(name.lower()) is not None


def _is_user_option(name: str, *, or_setting: bool) -> bool:
    """Return True for the name of a user's limit or, with ``or_setting``, of a session setting."""
    # This loads Arrow, which the supervisor of processes must not do just because it masks its log.
    from cratepy.model.settings.session_settings import DEFINITIONS, USER_CEILINGS

    return name in USER_CEILINGS or (or_setting and name in DEFINITIONS)


def mask_tokens(text: str) -> str:
    """Return any text with the secrets of named tokens masked."""
    return TOKEN_SECRET.sub(_STARS, text)


def split_secrets(text: str, parameters: Sequence[object] = ()) -> tuple[str, tuple[str, ...]]:
    """Return the statement or URL with its secrets masked, and the secrets found in it and in URL parameters.

    If a parameter seems to be the value of a secret option, all parameters count as secrets. For a data statement that
    is recognized as holding no secret, ``parameters`` is not searched.
    """
    if TOKEN_PREFIX in text and (tokens := TOKEN_SECRET.findall(text)):
        masked, others = split_secrets(mask_tokens(text), parameters)
        return masked, (*(token.removeprefix(TOKEN_PREFIX) for token in tokens), *others)
    lowered = text.lower()
    if (first := _DATA_STATEMENT.match(lowered)) and "read_" not in lowered and ";" not in lowered.rstrip("; \n"):
        # Data statements are frequent and can be long, so they are tokenized only if they may hold a secret.
        if first["rows"] or not any(hint in lowered for hint in _HINTS_IN_DATA):
            return text, ()
    secrets = [
        value[start:end]
        for value in parameters
        if isinstance(value, str)
        for start, end, _ in _find_secrets_in_url(value, 0, len(value))
    ]
    if not any(hint in lowered for hint in _HINTS):
        return text, tuple(secrets)
    if parameters and _NAME_AND_PARAMETER.search(lowered):
        secrets += (str(value) for value in parameters if value is not None)
    if re.match(r"[\w:]{1,40}?://", text):
        spans = set(_find_secrets_in_url(text, 0, len(text)))
    else:
        spans = set(_find_secrets_in_script(text))
        spans.update(_find_secrets_in_bodies(text))
        # The parser may read nested comments in either way.
        if (blanked := blank_nested_comments(text)) != text:
            spans.update(_find_secrets_in_script(blanked))
    ordered = sorted(spans)
    return _replace_spans(text, ordered), (*secrets, *(text[start:end] for start, end, _ in ordered))


def _replace_spans(text: str, spans: Sequence[_Span]) -> str:
    """Return the text with a mask in place of each of the sorted spans. Overlapping spans share the first mask."""
    pieces: list[str] = []
    position = 0
    for start, end, mask in spans:
        if start >= position:
            pieces += (text[position:start], mask)
        position = max(position, end)
    return "".join(pieces) + text[position:]


def mask_error(message: str, secrets: Sequence[str]) -> str:
    """Return an error message in which every word of the statement's secrets is masked.

    Single words are masked because errors may quote, truncate or unescape a secret.
    """
    if not secrets:
        return message
    joined = " ".join(secrets).lower()
    words = set(_WORD.findall(joined))
    for secret in secrets:
        if (bare := secret.strip("'\"")) and not _WORD.fullmatch(bare):
            message = message.replace(bare, _STARS)

    def mask(word: re.Match[str]) -> str:
        lowered = word[0].lower()
        return _STARS if lowered in words or (len(lowered) > 3 and lowered in joined[:4096]) else word[0]

    return _WORD.sub(mask, message)


def _find_secrets_in_script(text: str) -> Iterator[_Span]:
    """Yield (start, end, mask) for each secret in SQL text that may hold several statements."""
    statement: list[_Token] = []
    for count, match in enumerate(_TOKEN.finditer(text)):
        kind, (start, end) = str(match.lastgroup), match.span()
        if count == MASKED_TOKENS_MAX:
            yield from _find_secrets_in_plain_text(text, start, len(text))
            statement.append(_Token("string", "", start, len(text)))
            break
        if kind == "unclosed":
            # A quote is missing somewhere earlier, so no token is reliable.
            yield from _find_secrets_in_plain_text(text, 0, len(text))
            statement.append(_Token("string", "", start, end))
        elif kind == "comment":
            yield from _find_secrets_in_plain_text(text, start, end - 2 if match[0].startswith("/*") else end)
        elif match[0] == ";":
            yield from _find_secrets_in_statement(text, statement)
            statement = []
        else:
            content = match[0].strip("'\"`") if kind in ("string", "quoted") else match[0]
            statement.append(_Token(kind, content.lower(), start, end))
    yield from _find_secrets_in_statement(text, statement)


def _find_secrets_in_bodies(text: str) -> Iterator[_Span]:
    """Yield (start, end, mask) for the secrets in the bodies of DO and of temporary functions, which are strings."""
    if not _BEFORE_BODY.search(text):
        return
    expects_body = False
    for match in itertools.islice(_TOKEN.finditer(text), MASKED_TOKENS_MAX):
        token = match[0]
        expects_body = token != ";" and (expects_body or _BEFORE_BODY.fullmatch(token) is not None)
        if not expects_body or match.lastgroup != "string":
            continue
        if match["tag"] is None:
            opening = token.index("'") + 1
            body = _ESCAPED_QUOTE.sub(" '", token[opening:-1])  # The space keeps the offsets as they are.
        else:
            opening = len(f"${match['tag']}$")
            body = token[opening:-opening]
        if "begin" in body.lower():
            offset = match.start() + opening
            yield from ((offset + start, offset + end, mask) for start, end, mask in _find_secrets_in_script(body))


def _find_secrets_in_plain_text(text: str, start: int, end: int) -> Iterator[_Span]:
    """Yield (start, end, mask) for the secrets in a range of text that cannot be tokenized."""
    if (name := _NAME_IN_TEXT.search(text, start, end)) and name.end() < end:
        yield name.end(), end, MASK
    yield from _find_secrets_in_url(text, start, end)


def _find_secrets_in_statement(text: str, tokens: list[_Token]) -> Iterator[_Span]:
    """Yield (start, end, mask) for each secret in the tokens of one statement."""
    words = [token.text for token in tokens if token.kind in ("word", "sign")]
    kind = _guess_kind(words)
    literals = [token for token in tokens if token.kind in ("string", "quoted", "address")]
    for token in literals:
        has_closing_quote = text[token.end - 1] in "'\"`"
        yield from _find_secrets_in_url(text, token.start, token.end - has_closing_quote)
    if kind.is_receiver:  # The path of a webhook is often its secret, even under a mistyped option.
        yield from ((token.start, token.end, MASK) for token in literals if "://" in token.text)
    takes_options = kind.is_definition or kind.is_copy or any(word.startswith("read_") for word in words)
    if takes_options and not _BUILDERS.isdisjoint(words):
        # In 's3://key:' || 'secret' || '@bucket', no single string looks like a secret.
        strings = [token for token in literals if token.kind == "string"]
        joined = "".join(token.text for token in strings)
        if any(_find_secrets_in_url(joined, 0, len(joined))):
            yield from ((token.start, token.end, MASK) for token in strings)
    yield from _find_secret_values(text, tokens, kind)


def _guess_kind(words: list[str]) -> _StatementKind:
    subject = next((word for word in words if word in _OBJECTS_WITH_SECRETS or word in _DATA_WORDS), "")
    # The names in a GRANT are no options, even if one is ``server`` and the next ends in ``key``.
    is_grant = not _GRANT_WORDS.isdisjoint(words[:1]) and "create" not in words and "alter" not in words
    is_definition = subject in _OBJECTS_WITH_SECRETS and not is_grant
    # EXPLAIN, PREPARE or a mistyped word may come first. In CREATE TABLE receiver, it is only a name.
    is_receiver = not is_grant and next((word for word in words if word in ("receiver", subject)), "") == "receiver"
    if "create" in words and subject not in _DATA_WORDS and "type" in words[:-1]:  # Even RECEIVER may be mistyped.
        is_receiver |= words[words.index("type") + 1] in ("webhook", "alertmanager")
    return _StatementKind(is_definition or is_receiver, subject in ("user", "role"), is_receiver, "copy" in words[:4])


def _find_secret_values(text: str, tokens: list[_Token], kind: _StatementKind) -> Iterator[_Span]:
    """Try each token as the name of a secret option, and yield the span of the value that follows it."""
    index = depth = 0
    while index + 1 < len(tokens):
        name, following = tokens[index], tokens[index + 1]
        index += 1
        if name.kind == "sign":
            depth += (name.text in "({") - (name.text in ")}")
            continue
        is_user_name = index == 3 and tokens[1].text in ("user", "role") and name.text != "password"
        if is_user_name and following.kind == "word" and following.text in _AFTER_USER_NAME:
            continue  # CREATE USER monkey WITH …
        if not _names_secret(name, following, kind, depth):
            continue
        first = index + _is_assignment(following)
        if kind.is_definition or following.text in ("=>", ":=") or (kind.is_copy and following.text == "="):
            index = _value_end(tokens, first)  # An option's value may be any expression.
        elif first < len(tokens) and tokens[first].kind == "string":
            index = first + 1  # In WHERE password = 'a' AND …, only the string is masked.
        if index > first and not _NO_SECRET.fullmatch(text[tokens[first].start : tokens[index - 1].end].lower()):
            yield tokens[first].start, tokens[index - 1].end, MASK


def _is_assignment(token: _Token) -> bool:
    return token.kind in ("sign", "word") and token.text in _ASSIGNMENTS


def _names_secret(name: _Token, following: _Token, kind: _StatementKind, depth: int) -> bool:
    """Return True if a secret comes after this name, which stands within ``depth`` parentheses or braces."""
    if (name.text, following.kind, following.text) == ("connection", "word", "limit"):
        return False
    if name.kind == "string" and not kind.is_definition and following.kind != "sign":
        return False  # SELECT 'password' AS …
    # An unknown option of a user is probably a mistyped password, as in WITH (pasword = 'a') or PASWORD 'a'.
    if kind.is_about_user and depth == 1 and following.text == "=":
        return name.text != "jwt" and not _is_user_option(name.text, or_setting=True)
    if kind.is_about_user and depth == 0 and following.kind == "string":
        return name.text != "until" and not _is_user_option(name.text, or_setting=False)
    if kind.is_receiver and (name.text in ("url", "headers") or (_is_assignment(following) and "header" in name.text)):
        return True
    return bool(_SECRET_NAME.search(name.text[-40:])) or (kind.is_definition and name.text in _SECRET_OPTIONS)


def _value_end(tokens: list[_Token], first: int) -> int:
    """Return the index of the token after the expression that begins at ``first``."""
    depth = 0
    for index in range(first, len(tokens)):
        kind, text = tokens[index][:2]
        if kind == "sign":
            depth += (text in "([{") - (text in ")]}")
            # A comma that no further option follows is part of a secret whose quotes were forgotten.
            is_last = index + 2 < len(tokens) and tokens[index + 2][:2] in (("sign", ")"), ("sign", ","))
            if depth < 0 or (depth == 0 and text == "," and not is_last):
                return index
        elif (kind, text, depth) == ("word", "publication", 0) and index > first:
            return index
    return len(tokens)


def _find_secrets_in_url(text: str, start: int, end: int) -> Iterator[_Span]:
    """Yield (start, end, mask) for the credentials and secret parameters of a URL in a range of the text.

    A password may contain any character, so it ends at the last ``@``.
    """
    login = text.find("://", start, end) + len("://")
    if login >= len("://") and (at := text.rfind("@", login, end)) > login:
        if text.find(":", login, at) < 0 and (slash := text.find("/", login, at)) >= 0:
            at = text.rfind("@", login, slash)  # Without a password, an @ after the host belongs to the path.
        if at > login:
            yield login, at, _STARS
    for found in _PARAMETER.finditer(text, start, end):
        yield *found.span(found.lastindex or 0), _STARS
