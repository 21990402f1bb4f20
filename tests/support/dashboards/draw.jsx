// Draw a saved dashboard with Grafana's components. This stands in for its data source and its panel plugins.
import React from 'react';
import { flushSync } from 'react-dom';
import { createRoot } from 'react-dom/client';
import * as data from '@grafana/data';
import { BigValue, GlobalStyles, PanelChrome, Table, TimeSeries } from '@grafana/ui';
import { cloneDeep, set } from 'lodash';
import { firstValueFrom, of } from 'rxjs';

const root = createRoot(document.getElementById('root'));
const theme = data.createTheme({ colors: { mode: 'dark' } });
const replaceVariables = (text) => text;

function toSeries(target, { metric, value, values = [value] }, steps) {
  const name = target.legendFormat.replace(/{{(\w+)}}/g, (_, label) => metric[label] ?? '');
  const samples = new Map(values.map(([time, each]) => [time, Number(each)]));
  const times = target.instant ? [value[0]] : steps;
  return data.toDataFrame({
    fields: [
      { name: 'Time', type: 'time', values: times.map((time) => time * 1000) },
      { name, type: 'number', values: times.map((time) => samples.get(time) ?? null) },
    ],
  });
}

function toTable(rows) {
  const labels = [...new Set(rows.flatMap((row) => Object.keys(row.metric)))];
  const fields = labels.map((name) => ({ name, type: 'string', values: rows.map((row) => row.metric[name] ?? '') }));
  return data.toDataFrame({ fields: [...fields, { name: 'Value', type: 'number', values: rows.map((row) => Number(row.value[1])) }] });
}

async function loadFrames({ targets, transformations = [], fieldConfig }, steps) {
  let frames = targets.flatMap((target) =>
    target.format === 'table' ? [toTable(target.result)] : target.result.map((series) => toSeries(target, series, steps)));
  for (const { id, options } of transformations) {
    const transformer = Object.values(data.standardTransformers).find((each) => each.id === id);
    const operator = transformer.operator({ ...transformer.defaultOptions, ...options }, { interpolate: replaceVariables });
    frames = await firstValueFrom(of(frames).pipe(operator));
  }
  for (const frame of frames) {
    for (const field of frame.fields.filter((each) => each.type !== 'time')) {
      field.config = { ...cloneDeep(fieldConfig.defaults), ...field.config };
      const overrides = fieldConfig.overrides.filter(({ matcher }) => data.getFieldMatcher(matcher)(field, frame, frames));
      overrides.flatMap((each) => each.properties).forEach(({ id, value }) => set(field.config, id, value));
    }
  }
  const applied = { fieldConfig: { defaults: {}, overrides: [] }, fieldConfigRegistry: new data.FieldConfigOptionsRegistry() };
  return data.applyFieldOverrides({ data: frames, replaceVariables, theme, ...applied });
}

function Body({ panel: { type, options, fieldConfig }, frames, range, ...size }) {
  if (type === 'stat') {
    const [{ display }] = data.getFieldDisplayValues({ data: frames, ...options, fieldConfig, replaceVariables, theme });
    return <BigValue theme={theme} value={{ ...display, title: undefined }} justifyMode="center" {...options} {...size} />;
  }
  if (!frames.length) {
    return <div style={{ display: 'grid', placeItems: 'center', opacity: 0.6, ...size }}>{fieldConfig.defaults.noValue ?? 'No data'}</div>;
  }
  if (type === 'table') {
    return <Table data={frames[0]} {...size} />;
  }
  return <TimeSeries frames={frames} structureRev={1} timeRange={{ ...range, raw: range }} timeZone="utc" legend={options.legend} {...size} />;
}

function Panel({ panel, frames, range }) {
  const { x, y, w, h } = panel.gridPos;
  const column = (window.innerWidth - 8) / 24;
  return (
    <div style={{ position: 'absolute', left: 8 + x * column, top: 44 + y * 38, paddingBottom: 8 }}>
      <PanelChrome title={panel.title} width={w * column - 8} height={h * 38 - 8}>
        {(width, height) => <Body panel={panel} frames={frames} range={range} width={width} height={height} />}
      </PanelChrome>
    </div>
  );
}

window.draw = async ({ title, panels, start, end, step }) => {
  const range = { from: data.dateTime(start * 1000), to: data.dateTime(end * 1000) };
  const steps = Array.from({ length: (end - start) / step + 1 }, (_, index) => start + index * step);
  const frames = await Promise.all(panels.map((panel) => loadFrames(panel, steps)));
  flushSync(() => root.render(
    <data.ThemeContext.Provider key={title + end} value={theme}>
      <GlobalStyles />
      <h4 style={{ padding: 4 }}>{title} <small style={{ opacity: 0.6 }}>· last {Math.round((end - start) / 60)} minutes</small></h4>
      {panels.map((panel, index) => <Panel key={panel.id} panel={panel} frames={frames[index]} range={range} />)}
    </data.ThemeContext.Provider>,
  ));
};
