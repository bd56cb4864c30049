"""Short logs in the shapes that well-known programs write, and CSV files that resemble logs."""

from typing import Final

LOGS: Final = {
    "hadoop": (
        "2026-03-03 09:00:01,978 INFO [main] org.apache.hadoop.mapreduce.v2.app.MRAppMaster: Created for attempt_1\n"
        "2026-03-03 09:00:02,105 WARN [IPC handler 3] org.apache.hadoop.ipc.Client: Kind: TOKEN, Service: , id 2\n"
        "2026-03-03 09:00:03,000 INFO [main] org.apache.hadoop.yarn.Dispatcher: Registering\n"
    ),
    "spark": (
        "26/03/03 09:00:01 INFO executor.Backend: Registered signal handlers for [TERM, HUP, INT]\n"
        "26/03/03 09:00:02 INFO spark.SecurityManager: Changing view acls to: yarn,etl\n"
        "26/03/03 09:00:03 INFO storage.MemoryStore: started\n"
    ),
    "hdfs": (
        "260303 090001 148 INFO dfs.DataNode$PacketResponder: PacketResponder 1 for block blk_38 terminating\n"
        "260303 090002 35 INFO dfs.FSNamesystem: BLOCK* NameSystem.addStoredBlock: 192.0.2.4:50010 is added\n"
    ),
    "zookeeper": (
        "2026-03-03 09:00:01,747 - INFO  [QuorumPeer[myid=1]/0:0:0:0:2181:Election@774] - Notification time out: 32\n"
        "2026-03-03 09:00:02,001 - WARN  [SendWorker:1:QuorumCnxManager@688] - Send worker leaving thread\n"
    ),
    "apache_error": (
        "[Tue Mar 03 09:00:01.123456 2026] [core:notice] [pid 7] AH00094: Command line: 'httpd -D FOREGROUND'\n"
        "[Tue Mar 03 09:00:02.000001 2026] [proxy:error] [pid 9] [client 192.0.2.1:4100] refused, referer: /a\n"
    ),
    "nginx_error": (
        '2026/03/03 09:00:01 [error] 7#7: *1 open() "/a" failed, client: 192.0.2.1, server: , request: "GET /a"\n'
        '2026/03/03 09:00:02 [error] 7#7: *2 open() "/b" failed, client: 192.0.2.1, server: , request: "GET /b"\n'
    ),
    "access": (
        '192.0.2.1 - ann [03/Mar/2026:09:00:01 +0100] "GET /a?b=1,2 HTTP/1.1" 200 512 "-" "Mozilla (KHTML, like)"\n'
        '2001:db8::1 - - [03/Mar/2026:09:00:02 -0700] "\\x16\\x03" 400 - "http://a/" "say \\"hi\\"" "198.51.100.1"\n'
        '192.0.2.1 - - [03/Mar/2026:09:00:03 +0000] "POST / HTTP/2.0" 204 0\n'
    ),
    "syslog": (
        "Mar  3 09:00:01 gate sshd(pam_unix)[411]: check pass; user unknown\n"
        "<34>Mar 13 09:00:02 gate kernel: usb 1-1, new device\n"
        "2026-03-03T09:00:03.123456+01:00 gate systemd[1]: Started.\n"
        '<165>1 2026-03-03T09:00:04.003Z gate app - ID47 [a@1 b="c\\]"][d] \ufeffdone\n'
        "Mar  3 09:00:05 gate last message repeated 2 times\n"
    ),
    "cri": "2026-03-03T09:00:01.123456789Z stdout F listening, on 80\n2026-03-03T09:00:02.1Z stderr P error: no\n",
    "postgres": (
        '2026-03-03 09:00:01.123 UTC [7] ERROR:  relation "t" does not exist at character 15\n'
        "2026-03-03 09:00:01.123 UTC [7] STATEMENT:  SELECT a, b\n\tFROM t;\n"
    ),
    "windows": (
        "2026-03-03 09:00:01, Info                  CBS    Loaded Servicing Stack v6.1 with Core: C:\\Windows\\a.dll\n"
        "2026-03-03 09:00:02, Info                  CSI    00000001@2026/3/3:09:00:02.455 WcpInitialize called\n"
    ),
    "dpkg": "2026-03-03 09:00:01 startup archives unpack\n2026-03-03 09:00:02 install jq:amd64 <none> 1.6\n",
    "kernel": "[    0.000000] Linux version 6.1 (gcc 12, ld 2)\n[    0.000100] Command line: ro\n",
    "logfmt": 'level=info msg="started, at last" port=80\nlevel=warn msg=slow\n',
    "zap": "2026-03-03T09:00:01.123Z\tINFO\tmain.go:9\tstarted\n2026-03-03T09:00:02.123Z\tWARN\tdb.go:1\tslow\t{}\n",
    "python": (
        'ERROR:root:failed\nTraceback (most recent call last):\n  File "a.py", line 1, in f\n    g()\n'
        '  File "a.py", line 9, in g\nKeyError: 1\nINFO:root:next\n'
    ),
    "iso_and_level": "2026-03-03T09:00:01Z INFO server: started\n2026-03-03T09:00:02Z WARN server: slow\n",
    "seconds": "- 1772528401 R02-M1 RAS KERNEL corrected\n- 1772528402 R02-M1 RAS KERNEL 1 error, symbol 2, bit 3\n",
    "loguru": "2026-03-03 09:00:01.123 | INFO     | a:1 - up\n2026-03-03 09:00:02.123 | ERROR    | a:f:2 - no\n",
    "colors": "\x1b[32mINFO\x1b[0m started\n\x1b[1;31mERROR\x1b[0m refused, again\n",
    "banner": "Starting\n09:00:01 INFO a, b\n09:00:02 INFO c\n09:00:03 INFO d\n",
}

#: Each has a header, and loads without a warning.
TABLES: Final = {
    "one_column_of_dates": "birthday\n2026-03-03\n",
    "times": "time,level,text\n2026-03-03 09:00:01,INFO,started up now\n2026-03-03 09:00:02,WARN,slowed down\n",
    "lines_in_cells": "line,n\nMar  3 09:00:01 gate cron[1]: started,1\nMar  3 09:00:02 gate cron[1]: ended,2\n",
    "capitals": "ERROR CODE,INFO TEXT\n1,a\n2,b\n",
    "one_capital": "ERROR CODE\n1\n2\n",
    "bars_and_times": "time|level|text\n2026-03-03 09:00:01|INFO|up\n2026-03-03 09:00:02|WARN|slow\n",
    "levels_as_names": "error\tinfo\n1\t2\n",
    "short_rows": "a,b,c\n1,2\n3,4,5\n",
}

#: Each is CSV whose header has to be guessed, and loads with a warning.
DOUBTFUL_TABLES: Final = {
    "no_header": "2026-03-03T09:00:01Z,INFO,started\n2026-03-03T09:00:02Z,WARN,slow\n",
    "no_header_spaces": "2026-03-03 09:00:01,123,a b\n2026-03-03 09:00:02,456,c d\n",
    "bars": "host  | load\nweb-1 | 5\nweb-1 | 6\nweb-2 | 7\n",
    "bars_and_levels": "host  | error\nweb-1 | WARN a\nweb-2 | WARN b\n",
    "twelve_hours": "3/3/2026 9:00:01 AM,a\n3/3/2026 9:00:02 AM,b\n",
    "title": "Exported 2026-03-03 09:00:01 by the shop\nid,name\n1,a\n2,b\n",
    "one_column_of_lines": "message\n2026-03-03 09:00:01 INFO started up\n2026-03-03 09:00:02 INFO slowed down\n",
    "one_column_of_syslog": "line\nMar  3 09:00:01 gate cron[1]: started\nMar  3 09:00:02 gate cron[1]: ended\n",
    "one_column": "name\nAnn Lee\nBob van Dam\nCy\n",
    "two_words": "server started\nready\n",
    "single_words": "starting\nready\nstopped\n",
    "one_line": "starting\n",
    "comment_above_words": "# a run\nstarting\nready\n",
    "word_above_prose": "started\nlistening on port 80\n",
    "prose_with_commas": "Connection from ann,accepted with key\nConnection from bob,refused for now\n",
    "prose": "The server has started\nIt listens on port 80\n",
}
