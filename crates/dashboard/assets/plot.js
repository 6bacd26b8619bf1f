// What the charts over time and the curve of the forecast have in common.

export const AXIS = { stroke: "#7c8698", font: "11px Inter, system-ui, sans-serif", ticks: { show: false }, grid: { stroke: "#8892a426", width: 1 } };
/** The steps of an axis that shows bytes. */
export const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);

/** Creates a uPlot that fills the element `frame`, and follows its size. */
export function createPlot(frame, options, data) {
  // A frame in a hidden tab has no size. The observer reports the size when the tab is shown.
  const size = () => ({ width: frame.clientWidth || 300, height: frame.clientHeight || 150 });
  const plot = new uPlot({ ...size(), padding: [18, 22, 0, 0], legend: { show: false }, ...options }, data, frame);
  const observer = new ResizeObserver(() => frame.clientWidth && plot.setSize(size()));
  observer.observe(frame);
  plot.hooks.destroy = [() => observer.disconnect()];
  return plot;
}
