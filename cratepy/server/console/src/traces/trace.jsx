// Shows one whole trace in a dialog: its waterfall, its time by operation, and its logs.
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { ErrorMessage, Warnings } from "../components.jsx";
import { NO_TRACE, toggle } from "../explore/address.js";
import { listTraceLogs } from "../explore/catalog.js";
import { Dialog } from "../explore/dialog.jsx";
import { ShownSql } from "../explore/results.jsx";
import { showText } from "../explore/text.js";
import { plural } from "../format.js";
import { Breakdown, listOperations } from "./breakdown.jsx";
import { FindBox, useMatches } from "./find.jsx";
import { normalizeId } from "./ids.js";
import { Minimap } from "./minimap.jsx";
import { listStatements, listWarnings, useRoute } from "./routes.js";
import { SpanDetails } from "./span.jsx";
import { Summary } from "./summary.jsx";
import { TraceRecords, useTraceLogs, writeLogSearch } from "./trace-logs.jsx";
import { buildTrace, unfoldAbove } from "./tree.js";
import { Waterfall } from "./waterfall.jsx";

const OPEN_MAX = 10;
const TABS = ["Timeline", "Operations", "Logs"];

const nameTable = ({ schema, name }) => showText(`${schema}.${name}`);

/** Shows the trace that the URL names, from the table `spans`. Its records are looked for in `logs` first. */
export function Trace({ spans: table, logs: preferred, tables, query, search = "", change }) {
  const [round, setRound] = useState(0);
  const id = query.get("trace");
  const answer = useRoute("trace", table, { id }, round);
  const trace = useMemo(() => answer.result && buildTrace(answer.result), [answer.result]);
  const logs = useTraceLogs(listTraceLogs(tables, table.schema, preferred), trace, round);
  const actions = (
    <>
      {logs.sources.length > 0 && (
        <button onClick={() => change(writeLogSearch(logs.sources[0]))}>Show the trace's logs</button>
      )}
      <button title="Read the spans and logs that have arrived since" onClick={() => setRound(round + 1)}>
        Refresh
      </button>
    </>
  );
  return (
    <Dialog name="trace" title={`Trace ${showText(id)}`} actions={actions} onClose={() => change(NO_TRACE)}>
      <ErrorMessage error={answer.error} />
      <Warnings warnings={listWarnings(answer)} />
      {trace ? (
        <TraceViews {...{ trace, table, logs, query, search, round, change }} />
      ) : answer.isLoading ? (
        <p class="quiet">Loading…</p>
      ) : (
        answer.result && (
          <p class="quiet">
            The trace has no spans in {nameTable(table)}. They may not have been sampled, or not have arrived yet.
          </p>
        )
      )}
      <ShownSql title="SQL of the trace" statements={[...listStatements(answer), ...logs.statements]} />
    </Dialog>
  );
}

function TraceViews({ trace, table, logs, query, search, round, change }) {
  const findSpan = (key) => trace.byKey.get(normalizeId(key));
  const linked = query.getAll("span").slice(-OPEN_MAX);
  const open = linked.flatMap((key) => findSpan(key) ?? []);
  const [tab, setTab] = useState("Timeline");
  const [folded, setFolded] = useState(new Set());
  const [zoom, setZoom] = useState(null);
  const [target, setTarget] = useState({ span: open.at(-1) });
  const [typed, setTyped] = useState(null);
  const found = useMatches(table, trace, typed ?? search);
  const operations = useMemo(() => listOperations(trace), [trace]);

  function goTo(span) {
    setTab("Timeline");
    setFolded((last) => unfoldAbove(span, last));
    setTarget({ span });
  }
  // The list goes to a span that a link opens, but must not move under a click on one of its rows.
  const isToggling = useRef(false);
  useLayoutEffect(() => {
    if (open.length && !isToggling.current) goTo(open.at(-1));
    isToggling.current = false;
  }, [linked.join()]);
  function onToggle(span) {
    isToggling.current = true;
    change({ span: toggle(open, span).map(({ key }) => key) }, { isDetail: true });
  }
  function onSpan(key) {
    goTo(findSpan(key) ?? trace.spans[0]);
    if (key != linked.join()) change({ span: key }, { isDetail: true });
  }
  const onTrace = (id, span) => (normalizeId(id) == normalizeId(trace.id) ? onSpan(span) : change({ trace: id, span }));
  const foldAll = () => setFolded(new Set(trace.spans.filter((span) => span.descendants).map(({ key }) => key)));
  const renderDetails = (span) => (
    <SpanDetails {...{ span, trace, table, logs, round, onTrace }} onLogs={() => setTab("Logs")} />
  );
  return (
    <>
      <Summary
        trace={trace}
        busiest={operations[0]}
        current={target.span}
        onSpan={onSpan}
        logCounts={logs.sources.map(({ counts }) => counts)}
        onLogs={() => setTab("Logs")}
        onOperations={() => setTab("Operations")}
      />
      <div class="bar tools">
        <div class="modes">
          {TABS.map((name) => (
            <button aria-pressed={name == tab} onClick={() => setTab(name)}>
              {name}
            </button>
          ))}
        </div>
        <FindBox
          text={typed ?? search}
          isTyped={typed != null}
          found={found}
          current={target.span}
          onText={setTyped}
          onGo={goTo}
        />
        <div class="modes" hidden={tab != "Timeline"}>
          {zoom && <button onClick={() => setZoom(null)}>Reset zoom</button>}
          <button onClick={foldAll}>Fold all</button>
          <button disabled={!folded.size} onClick={() => setFolded(new Set())}>
            Unfold all
          </button>
        </div>
      </div>
      <ErrorMessage error={found.error} />
      <Warnings warnings={found.warnings} />
      {open.length < linked.length && <p class="box YELLOW">The trace does not have the span that the link names.</p>}
      {tab == "Timeline" && (
        <>
          <Minimap trace={trace} zoom={zoom} onZoom={setZoom} />
          <Waterfall
            {...{ trace, folded, target, onToggle, renderDetails }}
            period={zoom ?? trace.range}
            open={new Set(open)}
            matches={found.matches}
            countLogs={logs.countOf}
            onFold={(span) => setFolded(new Set(toggle([...folded], span.key)))}
          />
        </>
      )}
      {tab == "Operations" && (
        <div class="body traces">
          <Breakdown operations={operations} onSpan={onSpan} />
        </div>
      )}
      {tab == "Logs" && <AllLogs {...{ logs, trace, round, change, onTrace }} />}
    </>
  );
}

const AllLogs = ({ logs, change, ...shared }) => (
  <div class="body">
    <ErrorMessage error={logs.error} />
    {logs.sources.map((source) => (
      <>
        <div class="bar">
          <b>
            {plural(source.counts.all, "record")} in {nameTable(source.log.table)}
          </b>
          <button onClick={() => change(writeLogSearch(source))}>Search them</button>
        </div>
        <TraceRecords source={source} {...shared} />
      </>
    ))}
    {!logs.sources.length && (
      <p class="quiet">{logs.isLoading ? "Loading…" : "No log record has this trace's id in a column trace_id."}</p>
    )}
  </div>
);
