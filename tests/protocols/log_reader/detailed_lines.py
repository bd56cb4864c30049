"""Generates lines of access logs, of syslog and with trace ids, together with the fields that they were made from."""

import json

from tests.protocols.log_reader.logger_lines import ISO, LOCAL

RSYSLOG_TIME = "2026-03-23T09:00:01.120000+00:00"
ID_FORMS = (
    *("[trace_id={0} span_id={1}]", "traceId={0}, spanId={1}", "TraceId: {0} SpanId: {1}", "[shop,{0},{1},true]"),
    *("traceparent=00-{0:0>32}-{1}-01", "[{0:0>32}-{1}]", "TRACE_ID='{0}' SPAN_ID='{1}'", "(trace.id={0})"),
    *('{{"trace_id": "{0}", "span_id": "{1}"}}', "X-B3-TraceId={0}", "otelTraceID={0} otelSpanID={1}"),
    "parent_span_id=1111111111111111 trace_id={0} span_id={1}",
)


def make_access_line(chance, word):
    fields = {
        "remote_addr": chance.choice(["192.0.2.7", "2001:db8::1", "gate.example"]),
        "remote_user": chance.choice(["-", "ann"]),
        "method": chance.choice(["GET", "POST"]),
        "path": f"/{word}" + chance.choice(["", "?a=b c", r"\"ü"]),
        "protocol": "HTTP/1.1",
        "status": chance.choice([200, 404, 500]),
        "bytes": chance.choice(["-", chance.randrange(10**6)]),
    }
    form = '{remote_addr} - {remote_user} [23/Mar/2026:09:00:01 +0000] "{method} {path} {protocol}" {status} {bytes}'
    if chance.random() < 0.7:
        fields |= {"referer": chance.choice(["-", "https://example.com/"]), "user_agent": "curl/8.5 (x; y)"}
        form += ' "{referer}" "{user_agent}"'
    prefix = chance.choice(["", "", "shop.example:443 ", "web-1  | ", f"{ISO} stdout F ", "10.0.0.1, 10.0.0.2, "])
    return prefix + form.format(**fields), {name: value for name, value in fields.items() if value != "-"}


def make_traced_line(chance, word):
    trace_id = chance.randbytes(chance.choice([8, 16])).hex()
    span_id = chance.randbytes(8).hex()
    form = chance.choice(ID_FORMS)
    line = f"{LOCAL},120 ERROR [pay] {form.format(chance.choice([trace_id, trace_id.upper()]), span_id)} {word}"
    return line, {"trace_id": trace_id.zfill(32), "span_id": span_id if "{1}" in form else None, "severity_number": 17}


def make_syslog_line(chance, word):
    host = chance.choice(["gate", "web1.example"])
    program = chance.choice(["sshd", "postfix/smtpd"])
    header, more = chance.choice(
        [
            (f"Mar 23 09:00:01 {host} {program}:", {}),
            (f"{RSYSLOG_TIME} {host} {program}[7]:", {"pid": 7}),
            (f"<27>Mar 23 09:00:01 {host} {program}[7]:", {"facility": "daemon", "severity_number": 17}),
            (f'<13>1 {ISO} {host} {program} 7 M1 [a b="c"]', {"message_id": "M1", "structured_data": '[a b="c"]'}),
        ]
    )
    message, fields = chance.choice([(word, {}), make_access_line(chance, word), make_traced_line(chance, word)])
    return f"{header} {message}", {"host": host, "program": program, "service": program} | more | fields


def make_detailed_line(chance, word):
    """Return a line that has the word, and some of the columns and keys that its record must have."""
    return chance.choice([make_access_line, make_traced_line, make_syslog_line])(chance, word)


def make_documents(chance, count):
    """Return documents as shippers send them, whose lines have details."""
    senders = ({}, {"host": "relay", "app": "pay", "severity": "notice"}, {"status": "ok", "level": "info"})
    documents = []
    for number in range(count):
        line, _ = make_detailed_line(chance, f"w{number}")
        message = chance.choice([line, line, f" {line}", json.dumps({"log": line})])
        documents.append({"message": message, **chance.choice(senders)})
    return documents
