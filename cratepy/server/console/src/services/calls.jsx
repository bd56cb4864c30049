// Shows who calls whom, as a map and as a table.
import { useState } from "preact/hooks";
import { numeric, Table } from "../components.jsx";
import { formatNumber, plural } from "../format.js";
import { formatMicros } from "../traces/routes.js";
import { colorService, showName } from "../traces/service-name.jsx";
import { formatErrors } from "./figures.jsx";
import { BOX_HEIGHT, BOX_WIDTH, layOut } from "./layout.js";

const ARROWS_MAX = 60;
/** An arrow is red if at least this share of its calls has failed. */
const FAILING_SHARE = 0.01;

function Arrow({ call, path, isBackward, most, isFaded }) {
  const kind = call.errors >= call.count * FAILING_SHARE ? "failing" : "sound";
  const head = { [isBackward ? "marker-start" : "marker-end"]: `url(#${kind}-head)` };
  return (
    <path class={kind} d={path} stroke-width={1.2 + (2.3 * call.count) / most} opacity={isFaded ? 0.15 : 1} {...head}>
      <title>{`${plural(call.count, "call")}, ${plural(call.errors, "error")}, ${formatMicros(call.mean)} on average`}</title>
    </path>
  );
}

function CallMap({ calls, services, chosen, linkTo }) {
  const [pointed, setPointed] = useState();
  const { width, height, boxes, arrows } = layOut(calls);
  function renderBox({ name, x, y }) {
    const row = services.find((service) => service.name == name);
    const place = {
      left: `${x}px`,
      top: `${y - BOX_HEIGHT / 2}px`,
      width: `${BOX_WIDTH}px`,
      height: `${BOX_HEIGHT}px`,
    };
    return (
      <a
        href={linkTo({ service: name })}
        class={name == chosen ? "chosen" : null}
        title={showName(name)}
        style={{ ...place, borderLeftColor: colorService(name) }}
        onPointerEnter={() => setPointed(name)}
        onPointerLeave={() => setPointed()}
      >
        <b>{showName(name)}</b>
        {row && (
          <small>
            p95 {formatMicros(row.p95)} {row.errors > 0 && <em>{formatErrors(row)} errors</em>}
          </small>
        )}
      </a>
    );
  }
  const isFaded = ({ parent, child }) => pointed && pointed != parent && pointed != child;
  return (
    <div class="call-map" role="group" aria-label="Map of calls">
      <div style={{ width: `${width}px` }}>
        <svg width={width} height={height} aria-hidden="true">
          {["sound", "failing"].map((kind) => (
            <marker
              id={`${kind}-head`}
              markerUnits="userSpaceOnUse"
              markerWidth="10"
              markerHeight="10"
              refX="9"
              refY="5"
              orient="auto-start-reverse"
            >
              <polygon class={kind} points="0,0 10,5 0,10" />
            </marker>
          ))}
          {arrows.map((arrow) => (
            <Arrow {...arrow} most={calls[0].count} isFaded={isFaded(arrow.call)} />
          ))}
        </svg>
        {boxes.map(renderBox)}
      </div>
    </div>
  );
}

/** Shows all calls between services, or those from and to a `chosen` one. */
export function Calls({ calls: all, services, chosen, linkTo }) {
  const calls = all
    .filter(({ parent, child }) => parent != child && (!chosen || parent == chosen || child == chosen))
    .sort((a, b) => b.count - a.count);
  if (!calls.length) return <p class="quiet">No calls between services in this range.</p>;
  const renderService = (name) => <a href={linkTo({ service: name })}>{showName(name)}</a>;
  const columns = {
    From: ({ parent }) => renderService(parent),
    To: ({ child }) => renderService(child),
    Calls: numeric(({ count }) => formatNumber(count)),
    Errors: numeric((call) => <span class={call.errors ? "tag RED" : "quiet"}>{formatErrors(call)}</span>),
    Average: numeric(({ mean }) => formatMicros(mean)),
  };
  return (
    <>
      {calls.length > ARROWS_MAX && (
        <p class="quiet">The map has the {ARROWS_MAX} busiest pairs of services, and the table has all.</p>
      )}
      <div class="calls">
        <CallMap key={chosen} calls={calls.slice(0, ARROWS_MAX)} {...{ services, chosen, linkTo }} />
        <div>
          <Table name="Calls" rows={calls} columns={columns} pageRows={12} />
        </div>
      </div>
    </>
  );
}
