"""PostgreSQL's common types, each with ordinary and extreme values."""

USER_TYPES = """
CREATE EXTENSION citext;
CREATE EXTENSION hstore;
CREATE TYPE mood AS ENUM ('sad', 'it''s ok');
CREATE TYPE visit AS (place text, at timestamptz, price numeric(5, 2));
CREATE DOMAIN moment AS timestamptz;
CREATE DOMAIN later_moment AS moment;
"""
_TIMES = ["2026-03-01 10:00:00.123456", "1969-12-31 23:59:59.999999", "0001-01-01", "9999-12-31 23:59:59.999999"]
#: The types that cratepy has too, with values that they hold.
SHARED = {
    "boolean": ["t", "f"],
    "smallint": ["-32768", "32767"],
    "integer": ["-2147483648", "2147483647"],
    "bigint": ["-9223372036854775808", "9223372036854775807"],
    "real": ["19.99", "9e9", "3.4028235e38", "1e-45", "-0", "NaN", "-Infinity"],
    "double precision": ["0.30000000000000004", "1.7976931348623157e308", "5e-324", "1e23", "-0", "NaN", "Infinity"],
    "numeric": ["2.50", "1e100", "-1e-100", "123456789012345678901234567890.123456789012345678901234567890"],
    "numeric(38, 10)": ["-9999999999999999999999999999.9999999999", "0.0000000001"],
    "text": ["", " a\tb\r\n\\N '\" ", "NULL", "é😀\U0010ffff", "long " * 10_000],
    "varchar(3)": ["😀😀😀", "a "],
    "character(3)": ["a", "", "abc"],
    "bytea": ["", "\\x00ff5c"],
    "uuid": ["ffffffff-ffff-ffff-ffff-ffffffffffff"],
    "date": ["0001-01-01", "1582-10-10", "9999-12-31"],
    "timestamp": _TIMES,
    "timestamptz": _TIMES,
    "timestamptz(0)": _TIMES[:3],
    "timestamp(4)": _TIMES[:3],
    "time": ["00:00", "23:59:59.999999", "24:00"],
    "interval": ["0", "1 mon -1 day 0.000001 s", "100 hours", "-178000000 years"],
    "inet": ["10.0.0.1", "2001:db8::1", "::1"],
    "json": ['{"b": 1.10,  "a": 1, "a": 2}', "null", '"text"', "[1e400]"],
    "jsonb": ['{"bb": 1.10, "c": [null, "é\\n"]}', "null", '"1"', "123456789012345678901234567890.123456789012345"],
    "bit(3)": ["010"],
    "tsvector": ["a:1 fat:2B,16383", "", "'it''s'"],
    "tsquery": ["fat:*AB & !(cat | a <2> rat)", ""],
    "int4range": ["empty", "(,)", "[-2147483648,2147483647)"],
    "numrange": ["(1.50,1e30]"],
    "daterange": ["[2026-01-01,)"],
    "tstzrange": ["[2026-01-01 10:00:00.123,)"],
    "mood": ["it's ok"],
    "visit": ['("a, b","2026-03-01 10:00:00.123456",1.50)', "(,,)"],
}
#: The types that cratepy lacks.
FOREIGN = {
    "citext": ["MiXed"],
    "hstore": ["a=>1, b=>NULL"],
    "moment": _TIMES,
    "later_moment": _TIMES,
    "cidr": ["10.0.0.0/8", "10.0.0.1/32"],
    "macaddr": ["08:00:2b:01:02:03"],
    "money": ["-92233720368547758.08"],
    "timetz": ["23:59:59.999999-15:59"],
    "varbit": ["", "0101"],
    "xml": ["<a>é</a>"],
    "point": ["(1000.5,-0.1)"],
    "polygon": ["((0,0),(1,1),(1,0))"],
    "oid": ["4294967295"],
    "name": ["a name"],
    '"char"': ["a"],
    "bpchar": ["abc  "],
    "numeric(60, 20)": ["9" * 40 + "." + "9" * 20, "1.5"],
    "box": ["(1,1),(0,0)"],
    "numeric(3, -2)": ["12300"],
    "int4multirange": ["{[1,2),[5,6)}"],
}
#: Values that cratepy's type of the same name may not hold.
UNUSUAL = {
    "numeric": ["NaN", "Infinity", "1e5000"],
    "numeric(5, 2)": ["NaN"],
    "date": ["infinity", "4713-01-01 BC", "5874897-12-31"],
    "timestamptz": ["-infinity", "0044-03-15 BC", "294276-12-31 23:59:59.999999", "10000-01-01"],
    "interval": ["2562047788:00:54.775807", "2147483647 days", "5000000:00:00.000001"],
    "inet": ["10.0.0.1/8", "::ffff:1.2.3.4", "::1.2.3.4"],
    "tstzrange": ["[2026-01-01 10:00:00.123456,)", "[2026-01-01,infinity)"],
    "daterange": ["[2026-01-01,infinity)"],
    "integer[]": ["{{1,2},{3,4}}", "[0:1]={1,2}"],
    "text[]": ["{{a,b},{c,d}}"],
    "timestamptz[]": ["{infinity}"],
    "visit": ["(a,infinity,1)"],
}
