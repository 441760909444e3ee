// The frame, colours and legend that all charts share.

export const WIDTH = 760;
export const MARGIN = 24;
export const LEGEND_BOTTOM = MARGIN + 36;
const CHARACTER_WIDTH = 7;

const STYLE = `
  text { font: 12px system-ui, sans-serif; fill: #24292f }
  .title { font-size: 17px; font-weight: 600 }
  .work { font-size: 13px; font-weight: 600 }
  .quiet { fill: #57606a }
  .middle { text-anchor: middle } .end { text-anchor: end }
  .s0 { color: #0f7b6c } .s1 { color: #a8b1bb } .s2 { color: #c98a1b } .s3 { color: #6e5bb8 }
  .s4 { color: #3b7dd8 }
  rect, circle { fill: currentColor }
  polyline { fill: none; stroke: currentColor; stroke-width: 2.5 }
  .grid { stroke: #8c959f; opacity: 0.3 }
  .range { stroke: #24292f; stroke-width: 1.2; opacity: 0.65 }
  .paper { fill: #ffffff }
  @media (prefers-color-scheme: dark) {
    text { fill: #e6edf3 } .quiet { fill: #9aa4af } .paper { fill: #0d1117 }
    .s0 { color: #2fb5a0 } .s1 { color: #6b7480 } .range { stroke: #e6edf3 }
  }`;

/** A standalone document that follows the reader's light or dark theme. */
export function svgDocument(title: string, height: number, shapes: readonly string[]): string {
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${height}" role="img">`,
    `<title>${escapeXml(title)}</title>`,
    `<style>${STYLE}</style>`,
    `<rect class="paper" width="${WIDTH}" height="${height}" rx="8"/>`,
    text(MARGIN, MARGIN + 10, title, "title"),
    ...shapes,
    "</svg>\n",
  ].join("\n");
}

/** A row below the title. The nth system has the colour of the class `sN`. */
export function legend(systems: readonly string[]): string[] {
  let right = MARGIN;
  return systems.flatMap((system, at) => {
    const x = right;
    right += 36 + CHARACTER_WIDTH * system.length;
    return [
      `<rect class="s${at}" x="${x}" y="${LEGEND_BOTTOM - 12}" width="11" height="11" rx="2"/>`,
      text(x + 16, LEGEND_BOTTOM - 2, system, "quiet"),
    ];
  });
}

export function text(x: number, y: number, content: string, style = ""): string {
  return `<text x="${x}" y="${y}" class="${style}">${escapeXml(content)}</text>`;
}

function escapeXml(content: string): string {
  return content.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
}
