// Tells errors and warnings from other records, by the name or the number of their severity.

const OTEL_NAMES = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];

/** Returns OpenTelemetry's name of a severity number, or undefined if the number is not one. */
export const nameSeverity = (number) => OTEL_NAMES[Math.floor((number - 1) / 4)];

const grade = (isError, isWarning) => (isError ? "error" : isWarning ? "warning" : "other");

/** Returns "error", "warning" or "other". `level` is a value of the column `column`, and `number` is OpenTelemetry's. */
export function classify(column, level, number) {
  if (nameSeverity(number)) return grade(number >= 17, number >= 13);
  const text = String(level ?? "").trim();
  if (!/^\d+$/.test(text))
    return grade(/^(err|fatal|crit|emerg|alert|panic|severe|[ef]$)/i.test(text), /^(warn|w$)/i.test(text));
  const code = Number(text);
  if (column == "status") return grade(code >= 500 && code < 600, code >= 400 && code < 500);
  // Syslog counts down from 7, and pino and Bunyan count up in tens.
  return code <= 7 ? grade(code <= 3, code == 4) : grade(code >= 50, code >= 40);
}
