// Icons, as strokes on a grid of 20 by 20.

import { svg } from './dom.js';

const PATHS = {
  overview: 'M2 11h3.5L8 4l4 12 2.5-5H18',
  values: 'M2.5 4.5h5l2 2h8v9.5h-15z',
  databases: 'M4 5c0-3 12-3 12 0S4 8 4 5v10c0 3 12 3 12 0V5M4 10c0 3 12 3 12 0',
  nodes: 'M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.5M6 14h.5',
  file: 'M5 2.5h6.5l4 4v11H5zM11.5 2.5v4h4',
  table: 'M3 4h14v12H3zM3 8h14M8 8v8',
  view: 'M2 10c4-7 12-7 16 0-4 7-12 7-16 0zM10 9v2',
  add: 'M10 4v12M4 10h12',
  upload: 'M10 13V3M6 7l4-4 4 4M3.5 13v4h13v-4',
  download: 'M10 3v10M6 9l4 4 4-4M3.5 13v4h13v-4',
  remove: 'M3.5 5.5h13M8 5V3h4v2M5 5.5 6 17h8l1-11.5',
  edit: 'M3.5 16.5l1-4L14 3l3 3-9.5 9.5z',
  run: 'M6 4l10 6-10 6z',
  branch: 'M6 3v14M6 13c0-4 8-1 8-8M11.5 7 14 4.5 16.5 7',
  history: 'M3.5 11A6.5 6.5 0 1 0 4 7M3.5 3v4h4M10 7v3.5l2 1.5',
  alert: 'M10 3l8 14H2zM10 8.5v3.5M10 14.5v.1',
  check: 'M4 10.5l4 4 8-9',
  close: 'M5 5l10 10M15 5 5 15',
};

/** @param {string} name */
export const icon = (name) =>
  svg('svg', { class: 'icon', viewBox: '0 0 20 20', 'aria-hidden': 'true' }, svg('path', { d: PATHS[name] }));
