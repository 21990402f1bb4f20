// A time series chart that follows its container's width and the theme.
import { useWindowEvent } from "../lib/hooks.js";
import { html, useEffect, useRef } from "../lib/preact.js";
import uPlot from "../vendor/uplot/uPlot.esm.js";

const HEIGHT = 170;
const WHOLE_STEPS = [1, 10, 100, 1e3, 1e4, 1e5, 1e6].flatMap((power) => [power, 2 * power, 5 * power]);

const colour = (name) => () => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);

function clock(seconds, withSeconds) {
  return new Date(seconds * 1000).toLocaleTimeString("en-GB", { timeStyle: withSeconds ? "medium" : "short" });
}

/**
 * Plot `rows`, which have a timestamp `at`. Each of `series` has a `label`, a `field` and a `tone`.
 * With `bars`, two series of counts are drawn side by side.
 */
export function Chart({ label, rows, series, format, bars }) {
  const element = useRef();
  const plot = useRef();
  const data = [
    rows.map((row) => Date.parse(row.at) / 1000),
    ...series.map(({ field }) => rows.map((row) => row[field])),
  ];
  useEffect(() => {
    const axis = {
      font: `12px ${getComputedStyle(document.body).fontFamily}`,
      stroke: colour("muted"),
      ticks: { show: false },
    };
    const options = {
      width: element.current.clientWidth,
      height: HEIGHT,
      legend: { markers: { width: 0, fill: (_, index) => `var(--${series[index - 1].tone})` } },
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { range: (_plot, min, max) => [min - (max - min) / 50, max + (max - min) / 50] },
        y: { range: (_plot, _min, max) => [0, (max || 1) * 1.1] },
      },
      axes: [
        {
          ...axis,
          size: 28,
          space: 70,
          grid: { show: false },
          values: (_, ticks) => ticks.map((at) => clock(at, ticks[1] - ticks[0] < 60)),
        },
        {
          ...axis,
          size: 56,
          grid: { stroke: colour("border"), width: 1 },
          values: (_, ticks) => ticks.map(format),
          ...(bars && { incrs: WHOLE_STEPS }),
        },
      ],
      series: [
        {},
        ...series.map(({ label, tone }, index) => ({
          label,
          width: 2,
          spanGaps: true,
          stroke: colour(tone),
          fill: () => `${colour(tone)()}18`,
          points: { show: !bars },
          ...(bars && {
            width: 0,
            fill: colour(tone),
            paths: uPlot.paths.bars({ size: [0.42], align: index ? 1 : -1 }),
          }),
          value: (_, value) => (value == null ? "" : format(value)),
        })),
      ],
    };
    plot.current = new uPlot(options, data, element.current);
    const observer = new ResizeObserver(([{ contentRect }]) =>
      plot.current.setSize({ width: contentRect.width, height: HEIGHT }),
    );
    observer.observe(element.current);
    return () => {
      observer.disconnect();
      plot.current.destroy();
    };
  }, []);
  useEffect(() => plot.current.setData(data), [rows]);
  useWindowEvent("oah:theme", () => plot.current?.redraw());
  return html`<div class="chart" role="img" aria-label=${label} ref=${element}></div>`;
}
