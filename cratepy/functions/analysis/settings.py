"""Parses the settings of tokenizers and filters, which an analyzer's definition stores as strings.

A list may be stored as a JSON array, ``["the", "a"]``, or as one string, ``the, a``. Version 1 of the analyzers splits
both at every comma. It must go on doing so, because existing indexes hold its tokens.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from cratepy.errors import BadRequest
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION
from cratepy.support.decoders import make_json_decoder

Settings = Mapping[str, str]

#: The key under which a component finds the version of its analyzer. A user's settings have lower-case names.
VERSION: Final = "Version"
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|[\\ntrbf])")
_ESCAPED: Final = {"\\": "\\", "n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}
#: Finds a comma that makes an element of an array a list itself, as in ``['the, a']``. It needs a character on each
#: side, and at most one of them may be a digit, so neither ``,`` nor ``1,000`` is split.
_INNER_LIST: Final = re.compile(r"[^\d,],[^,]|[^,],[^\d,]")


def with_version(settings: Iterable[tuple[str, str]], version: int) -> Settings:
    """Return what the factory of a component receives: its settings, and by default the version of its analyzer."""
    return {VERSION: str(version), **dict(settings)}


def is_first_version(settings: Settings) -> bool:
    """Return True if the component must make the tokens that indexes of the first version hold."""
    return int(settings.get(VERSION, FIRST_ANALYZER_VERSION)) == FIRST_ANALYZER_VERSION


def integer_setting(settings: Settings, name: str, default: int, *, low: int, high: int) -> int:
    """Return an integer setting or its default. Raise BadRequest if it is not a number from ``low`` to ``high``."""
    text = settings.get(name)
    if text is None:
        return default
    try:
        value = int(float(text))
    except ValueError, OverflowError:
        raise BadRequest(f"Failed to parse value [{text}] for setting [{name}]") from None
    if not low <= value <= high:
        raise BadRequest(f"{name} must be between {low} and {high}, not {text}")
    return value


def boolean_setting(settings: Settings, name: str, default: bool) -> bool:
    text = settings.get(name)
    if text is None:
        return default
    if text.lower() not in ("true", "false"):
        raise BadRequest(f"Failed to parse value [{text}] as only [true] or [false] are allowed for setting [{name}]")
    return text.lower() == "true"


def recent_flag(settings: Settings, name: str, default: bool) -> bool:
    """Return a boolean setting that the first version ignores. That version accepted any value, so none is refused."""
    if is_first_version(settings):
        return default
    return {"true": True, "false": False}.get(settings.get(name, "").lower(), default)


def rules_setting(settings: Settings, name: str) -> dict[str, str]:
    """Return a list of rules such as ``ph=>f`` as a dictionary. Raise BadRequest for a rule of another form.

    The setting may be a JSON array or one string, and either may have several rules with commas between them. A comma
    can also belong to a rule, as in ``,=>.``, so a text is split only if each piece has an arrow.
    """
    text = settings.get(name, "")
    if is_first_version(settings):
        return dict(_split_rule(rule, is_strict=True) for rule in split_list(text))
    elements = parse_array(text)
    if elements is None:
        is_written_as_list = _is_rule_list(text) and text.lstrip().startswith(("[", '"', "'"))
        elements = split_list(text) if is_written_as_list else [text]
    rules: dict[str, str] = {}
    for element in filter(None, elements):
        has_several_rules = element.count("=>") > 1 and _is_rule_list(element)
        for rule in split_list(element) if has_several_rules else [element]:
            left, right = _split_rule(rule)
            rules[unescape(left)] = unescape(right)
    return rules


def _is_rule_list(text: str) -> bool:
    """Return True if the commas of a text separate rules, unlike the one in ``,=>.``."""
    return all("=>" in item[1:] for item in split_list(text))


def _split_rule(rule: str, *, is_strict: bool = False) -> tuple[str, str]:
    """Split a rule at its arrow. Unless ``is_strict``, what it replaces may be a blank or an arrow."""
    # The search starts at 1, since a rule needs at least one character on its left.
    at = rule.find("=>", 1)
    if at < 0 or (is_strict and rule.lstrip().startswith("=>")):
        raise BadRequest(f"Invalid Mapping Rule : [{rule}]")
    # If stripping leaves nothing on the left, the rule replaces that blank.
    return rule[:at].strip() or rule[0], rule[at + 2 :].strip()


def list_setting(settings: Settings, name: str, default: str) -> list[str]:
    """Return the words or characters of a setting that was given as an array, or as a string with commas."""
    text = settings.get(name, default)
    if is_first_version(settings):
        return split_list(text)
    if (elements := parse_array(text)) is None:
        # A single character stands for itself, even if it is a comma or a blank.
        items = [text] if len(text) == 1 else split_list(text)
    else:
        items = []
        for element in elements:
            items += split_list(element) if _INNER_LIST.search(element) else [element]
    return [unescape(item) for item in items if item]


def parse_array(text: str) -> list[str] | None:
    """Return the elements of a setting that was given as an array, or None if it was not."""
    try:
        return make_json_decoder(list[str]).decode(text)
    except msgspec.DecodeError:
        return None


def split_list(text: str) -> list[str]:
    """Split ``[a, "b"]`` or ``a,b`` at every comma, dropping quotes and empty items."""
    text = text.strip()
    if text.startswith("[") and text.endswith("]"):
        text = text[1:-1]
    return [item.strip().strip("\"'") for item in text.split(",") if item.strip()]


def unescape(text: str) -> str:
    r"""Replace Java's escapes, such as ``\t`` and ``\u0020``. Any other backslash stands for itself."""
    replaced = _ESCAPE.sub(lambda found: _ESCAPED.get(found[1]) or chr(int(found[1][1:], 16)), text)
    return replaced.encode("utf-16", "surrogatepass").decode("utf-16", "replace")  # This joins pairs of surrogates.
