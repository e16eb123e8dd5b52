// Decides where the steps of a workflow stand in its picture. Each step is in the column after all steps that
// it waits for.

const width = 200; // of a step, in pixels
const height = 58;
const columnGap = 56;
const rowGap = 14;
const lineHeight = 8; // of a line that passes a column between two steps
const far = 300; // lines that go further up or down share a vertical part, because hundreds of curves would look like a wall

// layout returns the size of the picture, the position of each step by name, and the lines between the steps
// as one SVG path.
export function layout(steps) {
  const columns = arrange(steps);
  const heightOf = (column) => column.reduce((sum, place) => sum + (place.step ? height : lineHeight) + rowGap, -rowGap);
  const size = {
    width: columns.length * (width + columnGap) - columnGap,
    height: Math.max(...columns.map(heightOf)),
  };
  columns.forEach((column, i) => {
    let y = (size.height - heightOf(column)) / 2;
    for (const place of column) {
      Object.assign(place, { x: i * (width + columnGap), y });
      y += (place.step ? height : lineHeight) + rowGap;
    }
  });
  const places = columns.flat();
  return {
    ...size,
    places: new Map(places.filter((p) => p.step).map((p) => [p.step.name, { left: `${p.x}px`, top: `${p.y}px` }])),
    lines: places.flatMap((to) => to.before.map((from) => line(from, to))).join(""),
  };
}

const middle = (place) => place.y + (place.step ? height : lineHeight) / 2;

// line goes from the right side of a place to the left side of a later one. A place without a step is a part of
// a longer line, which goes on through it.
function line(from, to) {
  const [x1, y1, x2, y2] = [from.x + width, middle(from), to.x, middle(to)];
  const bend = (x1 + x2) / 2;
  const turn = Math.sign(y2 - y1) * (x2 - bend);
  return `M${x1} ${y1}` + (Math.abs(y2 - y1) < far ? `C${bend} ${y1} ${bend} ${y2} ${x2} ${y2}`
    : `Q${bend} ${y1} ${bend} ${y1 + turn}V${y2 - turn}Q${bend} ${y2} ${x2} ${y2}`) + (to.step ? "" : `h${width}`);
}

// arrange returns the places in each column. A line that passes a column has a place there, so that it does not
// cross a step. Lines from the same step share that place.
function arrange(steps) {
  const columns = [];
  const found = new Map(); // place of each step, by name
  for (const step of steps) { // each comes after the steps that it waits for
    const column = Math.max(-1, ...step.after.map((name) => found.get(name).column)) + 1;
    const place = { step, column, before: [] };
    found.set(step.name, place);
    (columns[column] ||= []).push(place);
  }
  for (const to of found.values()) {
    to.before = to.step.after.filter((name) => !isImplied(name, to, found)).map((name) => {
      let from = found.get(name);
      while (from.column < to.column - 1) {
        if (!from.onward) {
          from.onward = { column: from.column + 1, before: [from] };
          columns[from.onward.column].push(from.onward);
        }
        from = from.onward;
      }
      return from;
    });
  }
  // Put each place at the height of those before it. Then fewer lines cross.
  const rank = new Map();
  for (const column of columns) {
    for (const place of column) {
      place.rank = place.before.length ? place.before.reduce((sum, p) => sum + rank.get(p), 0) / place.before.length : 0;
    }
    column.sort((a, b) => a.rank - b.rank);
    column.forEach((place, i) => rank.set(place, (i + 0.5) / column.length));
  }
  return columns;
}

// isImplied reports whether a step also waits for another step that comes after the named one. Then the picture
// needs no line between the two.
const isImplied = (name, to, found) =>
  to.step.after.some((other) => other !== name && found.get(other).step.after.includes(name));
