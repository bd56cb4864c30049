"""Recognizes the terms that mean something else in another search language, and says what to write here.

Such a term is still searched as it is, because it may be a piece of a line.
"""

from __future__ import annotations

import re
from typing import Final

_TIMES: Final = "Compare with a date or a time, as in time>=2026-03-01T10:00:00Z"
_ALTERNATIVES: Final = "For one of several values, write field:(a OR b)"
_RANGES: Final = "For a range, write field:[1 TO 9] or field>=1"
_PATTERNS: Final = 'For a regular expression, write field:~"a.*b". The only wildcard is *'
_NETWORKS: Final = "For a range of addresses, write a network in search_record, as in client:10.0.0.0/8"
_NEGATIONS: Final = "To exclude something, write -word or -field:value"
_ADDRESS: Final = r"[0-9]{1,3}(?:\.[0-9]{1,3}){3}"

#: The advice for a word or a field's value that one of these expressions matches as a whole.
_FOR_TERMS: Final = (
    (r'.*[\w"]~[0-9.]*+', "There is no search for similar or nearby words. Write a wildcard, as in time*, or a b"),
    (r'(?:.*[\w")])?\^[0-9.]++', "A search has no boosts, so leave out the ^ and its number"),
    (r"/[^/]++/i?|/(?=.*[\\|*+\[]).*/|[!=]?~(?!/).*|re\(.*|.*\.[*+].*|\^\w.*|\w++\$|[\w*-]++\?[\w*?-]*+", _PATTERNS),
    (r"['`\u2018\u2019\u201c\u201d\u201e\u00ab].*", 'Only double quotes make a phrase, as in "two words"'),
    (r"(?:in|contains_any)\(.*|[\w-]++(?>\|\|?[\w-]++)++", _ALTERNATIVES),
    (r"(?:\w+_)?range[(\[].*", _RANGES),
    (r'exact\(.*|=".*', 'For a whole value, write field:="value"'),
    (
        r"(?:i|seq|contains_all)\(.*|\w++&&\w.*",
        'Write the words themselves, as in a b or "a b". They match in any case',
    ),
    (r"![\w=].*", _NEGATIONS),
    (r"%\w.*%", "The wildcard is *, as in *time*"),
    (rf"{_ADDRESS}(?:-|\.\.)[0-9.]++|(?:[0-9]{{1,3}}\.){{1,3}}[xX.]++", _NETWORKS),
    (rf"{_ADDRESS}[/0-9]*+(?>[,;|]{_ADDRESS}[/0-9]*+)++", _ALTERNATIVES),
)
#: The same for bare words alone.
_FOR_WORDS: Final = (
    (r"\|.*", 'A search has no pipes. Write its terms side by side, as in service:api "a b" -c, and count in SQL'),
    (r"\w++\([({].*|\w++\(\w++\(\{.*", "A search only finds records, as service:api does. Count them in SQL"),
    (
        r"[\w.\\]*+\*[\w.*]*+:.*",
        "The name of a field has no wildcards. In search_record, a word is found in all fields",
    ),
    (r"\{(?:[\w.]*+|[\w.]++[=!:].*)", 'For a selector, write service:api, or in search_record {service="api"}'),
    (r"TO|BETWEEN|[<>]=?[0-9.]*+", _RANGES),
    (r"IN|IS|LIKE|EXISTS", "Write field:(a OR b), field:a*, or field:* for any value"),
    (r"\w++\\", 'Put a name or a value with blanks in double quotes, as in "first name":"Ann Lee"'),
)
#: The same for the values of fields alone.
_FOR_VALUES: Final = (
    (r'"?now(?:[-+/(].*)?"?', _TIMES),
    (r"\[.*,.*", _ALTERNATIVES),
    (
        r"[0-9][0-9xX][xX]|-?[0-9]*+(?:\.[0-9]++)?\.\.-?[0-9.]*+|[0-9]{1,3}-[0-9]{1,4}|[0-9]++\+|\[.*|[<>][0-9.]++",
        _RANGES,
    ),
    (r"[^,;|(\[{]++[,;|].*|(?i:any|in|oneof)\(.*", _ALTERNATIVES),
    (rf"[0-9]{{1,3}}(?:\.[0-9]{{1,3}}){{0,2}}/[0-9]{{1,2}}|{_ADDRESS}/(?:3[3-9]|[4-9][0-9]|[0-9]{{3}})?", _NETWORKS),
    (r"%[^%]++|.*[^0-9]%", "The wildcard is *, as in time*"),
    (r"\{.*", "For a key of a nested object, write outer.inner:value"),
    (r"null|NULL", "For the records without a field, write -field:*"),
    (r"\w++\\", 'Put a value with blanks in double quotes, as in name:"Ann Lee"'),
)
#: The same for what a field is compared with.
_FOR_BOUNDS: Final = ((r"[0-9.]++[^\W\d]{1,3}", "Numbers are compared without units, as in duration>1.5"),)
#: The advice for the words and signs that other languages put between the name of a field and its value.
_FOR_OPERATORS: Final = (
    (r"in|!in|any|one of|is one of", _ALTERNATIVES),
    (r"between|[gl][te]e?|=>|=<|[\u2264\u2265]", _RANGES),
    (r"i?like|contains|has|(?:starts|ends)[_ ]?with|\*=|\^=", "Write field:word, or field:*part*"),
    (r"matches|regexp?|rlike|!?~", _PATTERNS),
    (r"is|exists|eq|neq?|equals|===|!==|\u2260", "Write field:value, -field:value, or field:* for any value"),
    (r"<<=?|within", _NETWORKS),
)
#: What follows the name of a field in a sentence, such as "the service is down".
_PROSE: Final = re.compile(r" (?:not )?(?:is|in|has|exists)\b(?! (?:not )?null)")


def find_operator_hint(name: str, rest: str, *, follows_word: bool) -> str | None:
    """Return a notice if the text after the name of a field begins with a foreign operator, as in ``path like a%``."""
    if follows_word and _PROSE.match(rest):
        return None
    for pattern, advice in _FOR_OPERATORS:
        if found := re.match(rf"\s*+(?:not\s++)?(?:{pattern})(?:(?<!\w)|(?!\w))", rest, re.IGNORECASE):
            return f'"{name}{found[0]}" is searched as text. {advice}'
    return None


def find_hint(written: str, *, is_value: bool, is_bound: bool) -> str | None:
    """Return a notice for a term as it was written, or None if it has no form of another language."""
    if written.lower() in ("and", "or", "not") and not is_value:
        return f'"{written}" is searched as a word here. For the operator, write {written.upper()}'
    rules = (*(_FOR_BOUNDS if is_bound else ()), *(_FOR_VALUES if is_value else _FOR_WORDS), *_FOR_TERMS)
    advice = next((advice for pattern, advice in rules if re.fullmatch(pattern, written, re.DOTALL)), None)
    return advice and f"{written} is searched as text. {advice}"
