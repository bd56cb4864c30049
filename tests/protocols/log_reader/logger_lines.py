"""Lines in the usual formats of loggers and servers. Each is a warning at 09:00:01 UTC on 23 March 2026, if it says."""

from typing import Final

SECOND_US: Final = 1_774_256_401_000_000
ISO: Final = "2026-03-23T09:00:01.120Z"
LOCAL: Final = "2026-03-23 09:00:01"

#: The lines that have a time and a level. ``@!`` stands for the message.
COMPLETE: Final = {
    "spring": "2026-03-23T10:00:01.120+01:00  WARN 41 --- [shop] [           main] c.e.Shop      : @!",
    "log4j": f"{LOCAL},120 [pool-1 thread 2] WARN  com.example.Shop - @!",
    "log4j status": f"{LOCAL},120 main WARN @!",
    "kafka": f"[{LOCAL},120] WARN @! (kafka.Log)",
    "zookeeper": f"{LOCAL},120 [myid:1] - WARN  [main:Peer@12] - @!",
    "cassandra": f"WARN  [main] {LOCAL},120 Disk.java:9 - @!",
    "dropwizard": f"WARN  [{LOCAL},120] com.example.Shop: @!",
    "elasticsearch": "[2026-03-23T09:00:01,120][WARN ][o.e.n.Node    ] [n1] @!",
    "tomcat": "23-Mar-2026 09:00:01.120 WARNING [main] org.apache.Shop.run @!",
    "jetty": f"{LOCAL}.120:WARN :oejs.Server:main: @!",
    "jvm": "[2026-03-23T09:00:01.120+0000][0.011s][warning][gc] @!",
    "jenkins": f"{LOCAL}.120+0000 [id=31]\tWARNING\thudson.Shop#run: @!",
    "log4j json": '{"instant":{"epochSecond":1774256401,"nanoOfSecond":120000000},"level":"WARN","message":"@!"}',
    "serilog": "2026-03-23 10:00:01.120 +01:00 [WRN] @!",
    "serilog compact": f'{{"@t":"{ISO}","@mt":"@!","@l":"Warning"}}',
    "nlog": f"{LOCAL}.1200|WARN|Shop.Program|@!",
    "nlog with event": f"{LOCAL}.1200|0|WARN|Shop.Program|@!",
    "dotnet with time": f"{LOCAL} warn: Shop.Program[0] @!",
    "dotnet json": f'{{"Timestamp":"{ISO}","EventId":0,"LogLevel":"Warning","Message":"@!"}}',
    "slog": "2026/03/23 09:00:01 WARN @! n=1",
    "slog text": f'time={ISO} level=WARN msg="@!"',
    "one pair": f"{LOCAL} level=warn @!",
    "capitalized": f"{LOCAL},120 - Warning - @!",
    "grafana": f'logger=db t={ISO} level=warn msg="@!"',
    "zap": "2026-03-23T02:00:01.120-0700\tWARN\tshop/main.go:9\t@!",
    "zap seconds": "1.77425640112e+09\twarn\tshop/main.go:9\t@!",
    "zap json": '{"level":"warn","ts":1774256401.12,"msg":"@!"}',
    "zerolog json": '{"level":"warn","time":1774256401,"message":"@!"}',
    "logrus": f"\x1b[33mWARN\x1b[0m[{ISO}] @!",
    "klog": "W0323 09:00:01.120000       1 shop.go:9] @!",
    "python": f"{LOCAL},120 - shop - WARNING - @!",
    "python padded": f"{LOCAL},120 root         WARNING  @!",
    "python colons": f"{LOCAL},120:shop.db:WARNING:@!",
    "loguru": f"{LOCAL}.120 | WARNING  | __main__:run:9 - @!",
    "structlog": f"{LOCAL} [warning  ] @!",
    "gunicorn": f"[{LOCAL} +0000] [7] [WARNING] @!",
    "celery": f"[{LOCAL},120: WARNING/MainProcess] @!",
    "airflow": f"[{LOCAL},120] {{task.py:9}} WARNING - @!",
    "flask": f"[{LOCAL},120] WARNING in app: @!",
    "tornado": "[W 260323 09:00:01 web:9] @!",
    "monolog": "[2026-03-23T09:00:01.120000+00:00] app.WARNING: @! [] []",
    "monolog json": f'{{"message":"@!","level":300,"level_name":"WARNING","datetime":"{ISO}"}}',
    "php": "[23-Mar-2026 10:00:01 Europe/Berlin] PHP Warning:  @! in /a.php on line 9",
    "php-fpm": "[23-Mar-2026 09:00:01] WARNING: [pool www] @!",
    "pino": '{"level":40,"time":1774256401120,"pid":7,"msg":"@!"}',
    "winston with time": f"{ISO} [shop] warn: @!",
    "log4js": "\x1b[33m[2026-03-23T09:00:01.120] [WARN] default - \x1b[39m@!",
    "nestjs": "[Nest] 7  - 03/23/2026, 9:00:01 AM    WARN [Shop] @!",
    "ruby": "W, [2026-03-23T09:00:01.120000 #7]  WARN -- : @!",
    "rust": f"[{ISO} WARN  shop] @!",
    "nginx": "2026/03/23 09:00:01 [warn] 7#7: *1 @!",
    "apache": "[Mon Mar 23 09:00:01.120000 2026] [core:warn] [pid 7:tid 8] @!",
    "postgresql": "2026-03-23 10:00:01.120 CET [7] ann@shop WARNING:  @!",
    "mysql": f"{ISO} 0 [Warning] [MY-010068] [Server] @!",
    "mariadb": "2026-03-23  9:00:01 0 [Warning] @!",
    "redis": "7:M 23 Mar 2026 09:00:01.120 # @!",
    "mongodb": f'{{"t":{{"$date":"{ISO}"}},"s":"W","c":"STORAGE","ctx":"main","msg":"@!"}}',
    "rabbitmq": f"{LOCAL}.120000+00:00 [warning] <0.9.0> @!",
    "clickhouse": "2026.03.23 09:00:01.120000 [ 7 ] {} <Warning> Application: @!",
    "envoy": f"[{LOCAL}.120][7][warning][main] [server.cc:9] @!",
    "syslog": "Mar 23 09:00:01 gate postfix/smtpd[7]: warning: @!",
    "rfc 5424": f"<12>1 {ISO} gate shop 7 - - @!",
    "cri": f"{ISO} stderr F WARNING:root:@!",
    "cri json": f'{ISO} stdout F {{"level":"warn","msg":"@!"}}',
    "docker": f'{{"log":"[WARN] @!\\n","stream":"stdout","time":"{ISO}"}}',
    "compose": f"shop-1  | {LOCAL},120 WARN @!",
    "compose json": f'shop_1  | {{"time":"{ISO}","level":"warn","msg":"@!"}}',
    "compose with times": "shop-1  | 2026-03-23T09:00:01.120000000Z warn: @!",
    "python thread": f"{LOCAL},120 shop MainThread WARNING @!",
    "python dashes": f"{LOCAL},120-shop-WARNING-@!",
    "python long name": f"{LOCAL},120 - my shop - WARNING - @!",
    "python json": '{"created":1774256401.12,"levelname":"WARNING","message":"@!"}',
    "weblogic thread": f"{LOCAL},120 [[ACTIVE] ExecuteThread: '1'] WARN @!",
    "log4j thread": f"[{LOCAL}] [Server thread/WARN]: @!",
    "sling": "23.03.2026 09:00:01.120 *WARN* [main] @!",
    "beego": "2026/03/23 09:00:01.120 [W] [main.go:9] @!",
    "telegraf": f"{ISO} W! [agent] @!",
    "android": "03-23 09:00:01.120  1702  2395 W Shop: @!",
    "go with a prefix": "shop: 2026/03/23 09:00:01 main.go:9: WARN @!",
    "slog with a duration": f'{{"time":"{ISO}","level":"WARN+2","msg":"@!","time":1500000000}}',
    "zap development": f'{{"L":"WARN","T":"{ISO}","M":"@!"}}',
    "monolog dotted": f"[{LOCAL}] my.shop.WARNING: @!",
    "monolog 1": (
        '{"message":"@!","level_name":"WARNING","datetime":{"date":"2026-03-23 10:00:01","timezone":"Europe/Berlin"}}'
    ),
    "pm2": f"0|shop  | {LOCAL} +00:00: WARN @!",
    "pino-pretty milliseconds": "[1774256401120] WARN (7 on gate): @!",
    "nestjs in japan": "[Nest] 7  - 2026/3/23 9:00:01    WARN [Shop] @!",
    "log4js json": f'{{"startTime":"{ISO}","data":["@!"],"level":{{"level":30000,"levelStr":"WARN"}}}}',
    "winston in color": f'{{"timestamp":"{ISO}","level":"\\u001b[33mwarn\\u001b[39m","message":"@!"}}',
    "basic iso": "20260323T090001Z WARN @!",
    "sidekiq": f"{ISO} pid=7 tid=abc WARN: @!",
    "syslog without pid": f"Mar 23 09:00:01 gate shop: {LOCAL},120 WARN @!",
    "syslog logfmt": f'Mar 23 09:00:01 gate dockerd[7]: time="{ISO}" level=warning msg="@!"',
    "syslog json": f'{ISO} gate shop[7]: {{"level":"warn","msg":"@!"}}',
    "syslog klog": "Mar 23 09:00:01 gate kubelet[7]: W0323 09:00:01.120000 1 shop.go:9] @!",
}
WITHOUT_DATE: Final = {
    "logback": "09:00:01.120 [main] WARN com.example.Shop -- @!",
    "log4j 1": "176 [main] WARN Shop - @!",
    "slf4j": "[main] WARN Shop - @!",
    "spark": "26/03/23 09:00:01 WARN Shop: @!",
    "dotnet": "warn: Shop.Program[0] @!",
    "serilog console": "[09:00:01 WRN] @!",
    "logrus console": "WARN[0000] @!",
    "zerolog console": "9:00AM WRN @!",
    "python basic": "WARNING:root:@!",
    "uvicorn": "WARNING:  @!",
    "php console": "PHP Warning:  @!",
    "pino-pretty": "[09:00:01.120] WARN (7): @!",
    "winston": '{"level":"warn","message":"@!"}',
    "haproxy": "[WARNING]  (7) : @!",
}
WITHOUT_LEVEL: Final = {
    "go": "2026/03/23 09:00:01 @!",
    "gin": '[GIN] 2026/03/23 - 09:00:01 | 200 |  1.2ms | 192.0.2.1 | GET "/@!"',
    "django": '[23/Mar/2026 09:00:01] "GET /@! HTTP/1.1" 200 9',
    "access": '192.0.2.1 - ann [23/Mar/2026:10:00:01 +0100] "GET /ERROR HTTP/1.1" 200 9 "-" "@!"',
    "debug": "Mon, 23 Mar 2026 09:00:01 GMT shop:db @!",
    "alternatives": f"update-alternatives {LOCAL}: @!",
    "squid": "1774256401.120     12 192.0.2.1 TCP_MISS/200 9 GET @!",
}
LINES: Final = COMPLETE | WITHOUT_DATE | WITHOUT_LEVEL

#: Files with lines of several kinds, of which CSV would lose some.
MIXED_FILES: Final = {
    "compose": f"db-1   | ready to accept\nweb-1  | {LOCAL} WARN slow, again\nweb-1  | \ndb-1   | a | b\n",
    "compose up": f"Attaching to db, web\ndb   | up\nweb  | {LOCAL} WARN slow\ndb   | ready\nweb exited\ndb   | x\n",
    "slow log": (
        "/usr/sbin/mysqld, Version: 8.4.0 (MySQL). started with:\nTcp port: 3306  Unix socket: /tmp/mysql.sock\n"
        f"Time                 Id Command    Argument\n# Time: {ISO}\n# User@Host: ann[ann] @ localhost []  Id: 8\n"
        "# Query_time: 2.5  Lock_time: 0.0 Rows_sent: 1  Rows_examined: 9\nSET timestamp=1774256401;\nSELECT a, b;\n"
    ),
    "rotated slow log": f"# Time: {ISO}\n# User@Host: ann[ann] @ localhost []\n# Query_time: 2.5\nuse a;\nSELECT 1;\n",
    "iis": f"#Software: Internet Information Services\n#Fields: date time cs-method\n{LOCAL} GET\n{LOCAL} PUT\n",
    "java.util.logging": "Mar 23, 2026 9:00:01 AM Shop main\nWARNING: slow\n" * 2,
    "npm start": "\n> shop@1.0.0 start\n> node a.js\n\n" + f'{{"time":"{ISO}","level":40,"msg":"slow"}}\n' * 3,
    "banner": "The shop is starting\n" + f"{LOCAL} WARN slow disk\n" * 3,
}


def make_line(name: str, message: str = "disk is slow") -> str:
    return LINES[name].replace("@!", message)
