"""Lists where functions differ from PostgreSQL's with ``compatibility = postgres``.

The reference shows the overloads that are left out, and docs/reference/compatibility.md has the other differences.
"""

import re

#: The overloads that are left out although the name exists, by their reasons.
LEFT_OUT_OVERLOADS = {
    "A bit string has a fixed length, and is not aggregated.": (
        "bit_and(bit) bit_or(bit) bit_xor(bit) "
        "substring(bit,int4) substring(bit,int4,int4) overlay(bit,bit,int4) overlay(bit,bit,int4,int4)"
    ),
    "Use `encode` to match or aggregate bytes as text.": "~~(bytea,bytea) !~~(bytea,bytea) string_agg(bytea,bytea)",
    "Strings are always compared by their code points, so use `<` and the like.": (
        "~<~(text,text) ~<=~(text,text) ~>=~(text,text) ~>~(text,text)"
    ),
    "Write `substring(text SIMILAR pattern ESCAPE character)`.": "substring(text,text,text)",
}
_STATISTICS = r"(avg|corr|covar_\w+|regr_\w+|stddev\w*|var\w+)\("
#: The known differences. Each is a pattern for "query => our result => PostgreSQL's result".
_DIFFERENCES = (
    # A float that overflows or underflows is no error, and neither is an argument that gives NaN.
    r"=> \[.* => Failure.*value out of range: (over|under)flow",
    r"\.(sin|cos|tan|cot)\(.*Infinity.* => \[\(nan,\)\] =>",
    r"(=> \[\(nan,\)\]|Infinity.*) => .*a negative number raised",
    r"=> \[\(-?inf,\)\] => .*zero raised to a negative power",
    r"sign\('NaN'",
    rf"{_STATISTICS}.*(NaN|Infinity|1e300|1e-300)",
    # The statistics of integers and numerics are not rounded to the few digits that PostgreSQL keeps of large ones.
    rf"{_STATISTICS}.*[0-9]{{9}}'",
    # Arithmetic on smallints gives an integer.
    r"::int2.* => \[.* => .*smallint out of range",
    # Arrays start at 1, and their inner arrays may differ in length.
    r"array_fill needs the lower bound 1|array_fill makes several",
    r"=> \[.* => .*cannot accumulate",
    # A string can hold the character 0.
    r"convert.* => \[.* => .*invalid byte sequence.*0x00",
    # Some arguments that PostgreSQL refuses are accepted.
    r"regexp_(count|instr)\(.* => \[.* => .*(\"global\" option|\"endoption\")",
    r"(jsonb_set|jsonb_insert|#-).* => \[.* => .*path element at position",
    r"generate_subscripts\(.*NULL::bool",
    r"overlay\(.* => \[.* => .*integer out of range",
    r"(pow(er)?\(|\) \^ \().* => \[.* => .*value overflows numeric format",
    r"to_char\(.*V.* => \[\('[ -]?#+',\)\] => .*(bigint|integer) out of range",
    r"to_char\('NaN'.*(th|TH).* => \[.* => .*is not a number",
    r"nth_value\(.* => \[.* => .*must be greater than zero",
    r"date_bin\(.* => \[.* => .*stride must be greater",
    r"extract\(.* => \[.* => .*not supported for type date",
    r"convert\(.* => \[.* => .*default conversion function",
    r"decode\(.*'escape'.* => \[.* => .*invalid input syntax",
    r"array_position\(.*, .*, NULL::int4\) =>",
    # A JSON path is a string, which is not parsed for a NULL. A sign needs numbers even where only existence counts.
    r"(jsonb_path.*NULL::|NULL::jsonb\) @[?@]).* => \[.* => .*42601",
    r"(jsonb_path_exists|@\?).*'-\$\[\*\]'",
    r"@[?@] .*could not find jsonpath variable",
    # A combining mark belongs to its word in a regular expression.
    r"e\u0301.*'\\[ymw]|e\u0301.*\(\\w\)",
    # Where case is ignored, a class of one case does not include the letters without case.
    r"語.*\[\[:(upper|lower):\]\]'::text(, '[^']*'::\w+)*, '\w*i\w*'::text|語.*~\* .*\[\[:(upper|lower):\]\]",
    # Some arguments that PostgreSQL accepts are refused.
    r"regexp_replace\(.*No group",
    r"A JSON path must not have a NULL",
    r"'\[\]'::jsonb.*is not an index of a JSON array",
    r"(extract|date_part|log)\(.*NULL::.* => Failure.* => \[\(None,\)\]",
    r"timezone\(.*::interval, NULL::.* => Failure.*must not have months or days.* => \[\(None,\)\]",
    r"format\('%\*s'",
    r"to_char\(.*interval.*invalid format specification",
    # A number without a template for numbers is a timestamp, as in CrateDB.
    r"to_char\(.*, ''::text\)",
    # PostgreSQL overflows silently on these, and psycopg reads such long intervals inexactly.
    r"(make_interval|right)\(.*'-?214748364[78]'",
    r"to_char\('-2147483648'::int4, '9+V9+'.* => \[\('-#+',\)\] => \[\(' +0',\)\]",
    r"make_interval\(.*'-?1e\d+'",
    # PostgreSQL 15 rounds a value of the last bucket out of the range, if it is very close to the bound.
    r"width_bucket\(.*(1e-?300|[0-9]{30}).*'(?P<count>\d+)'::int4\) => \[\((?P=count),\)\] => ",
    # The average of intervals has days in place of months.
    r"avg\(.*1 year 2 months",
    # A case conversion can change the length, as in CrateDB.
    r"upper\(.*[ßﬁ]",
    # A scalar is no array of one element.
    r"SELECT \('[^\[{]*'::jsonb\) ->>? \('(0|-1)'::int4\) => \[\(None,\)\]",
    # The marks for an infinite number end at the decimal point.
    r"to_char\('-?Infinity'.* => \[\('[ -]?[#,]+\.',\)\]",
    # These need their columns, and so stand only in FROM.
    r"_to_record.*only in FROM",
    # pg_size_pretty rounds to whole bytes.
    r"pg_size_pretty\('-?\d+\.\d+'",
)
_KNOWN = re.compile("|".join(_DIFFERENCES), re.DOTALL)


def is_known(overload, query, ours, theirs):
    """Return True if the two results of a query differ in one of the documented ways."""
    if any(str(overload) in overloads.split() for overloads in LEFT_OUT_OVERLOADS.values()):
        return True
    return _KNOWN.search(f"{query} => {ours} => {theirs}") is not None
