// Shows the text of what is under the pointer, dims what did not lead to the failure, and zooms the diagram.
document.addEventListener("DOMContentLoaded", () => {
  const says = document.getElementById("says");
  for (const kind of ["pointerover", "click"]) {
    document.addEventListener(kind, (event) => {
      const drawn = event.target.closest("svg g");
      const title = drawn && drawn.querySelector(":scope > title");
      if (title) says.textContent = title.textContent;
    });
  }

  const slider = document.getElementById("influences");
  const search = document.getElementById("search");
  const dim = (part = document) => {
    const words = search ? search.value.trim().toLowerCase() : "";
    const all = !slider || slider.value === slider.max;
    const most = all || slider.dataset.listed * 2 ** slider.value;
    if (slider) slider.nextElementSibling.textContent = all ? "everything" : `the first ${most}`;
    const leads = ({ dataset }) => all || (dataset.rank !== "" && Number(dataset.rank) < most);
    for (const each of part.querySelectorAll("[data-rank]")) {
      each.classList.toggle("dim", !(words ? each.textContent.toLowerCase().includes(words) : leads(each)));
    }
  };
  for (const control of [slider, search]) {
    if (!control) continue;
    control.addEventListener("input", () => dim());
    control.parentElement.hidden = false;
  }

  dim();

  // A picture zooms by its width, because all times in it are percentages. Parts that are in sight, and not too narrow, are drawn.
  const box = document.querySelector(".diagram");
  if (!box) return;
  const span = box.querySelector(".span");
  const { start, end } = Object.fromEntries(Object.entries(span.dataset).map(([name, value]) => [name, Number(value)]));
  const left = Number(span.getAttribute("x"));
  let wide = Number(span.getAttribute("width"));
  const margins = Number(span.parentNode.getAttribute("width")) - wide;
  const widest = Math.max(16e6, wide);
  const percent = (each, name) => parseFloat(each.getAttribute(name)) / 100;
  const store = document.getElementById("parts");
  const packed = store ? JSON.parse(store.textContent) : [];
  const parts = [...document.querySelectorAll(".part")].map((each, place) => ({
    each, packed: packed[place], from: percent(each, "x"), size: percent(each, "width"), drawn: packed[place] === "",
    markup: packed[place] ? null : each.lastElementChild.innerHTML,
  }));
  const bars = [...span.querySelectorAll(".bar > svg")].map((each) => (
    { each, text: each.querySelector("text"), from: percent(each, "x"), size: percent(each, "width") }
  ));

  const failed = span.querySelector(":scope > .failed");

  const draw = async (part) => {
    if (part.markup === null) {
      const bytes = Uint8Array.from(atob(part.packed), (char) => char.charCodeAt(0));
      part.markup = await new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("deflate"))).text();
    }
    const records = document.createElementNS("http://www.w3.org/2000/svg", "g");
    if (part.drawn) records.innerHTML = part.markup;
    dim(records);
    part.each.lastElementChild.replaceWith(records);
  };
  const mark = (first, last) => {
    const least = (last - first) / Math.max(2, box.clientWidth / 130);
    const power = 10 ** Math.floor(Math.log10(least));
    const step = power * [1, 2, 5, 10].find((factor) => factor * power >= least);
    const digits = Math.max(3, 9 - Math.floor(Math.log10(step)));
    const [top, bottom] = ["y1", "y2"].map((name) => Number(span.dataset[name]));
    let drawn = "";
    for (let at = Math.max(0, Math.ceil(first / step)) * step; at <= last; at += step) {
      const x = `${(100 * (at - start)) / (end - start)}%`;
      drawn += `<line class="tick" x1="${x}" x2="${x}" y1="${top}" y2="${bottom}"/>`;
      drawn += `<text class="time" x="${x}" y="${bottom + 16}">${(at / 1e9).toFixed(digits)} s</text>`;
    }
    span.querySelector(".ticks").innerHTML = drawn;
  };
  const list = document.getElementById("list");
  const fill = () => {
    const edge = box.getBoundingClientRect();
    const drawn = [...span.querySelectorAll("[data-rank]")].map((each) => [each.querySelector("line, circle").getBoundingClientRect(), each]);
    const seen = drawn.filter(([{ left: from, right: to }]) => to >= edge.left && from <= edge.right);
    const words = seen.sort(([one], [two]) => one.left - two.left).map(([, each]) => each.querySelector("title").textContent);
    list.lastElementChild.replaceChildren(...(words.length ? words : ["Zoom in to read single messages and events."]).map((text) => {
      const row = document.createElement("li");
      row.textContent = text;
      return row;
    }));
  };
  let later = 0;
  const refresh = () => {  // after the parts that came into sight are drawn
    clearTimeout(later);
    if (list && list.open) later = setTimeout(fill, 200);
  };
  if (list) list.addEventListener("toggle", refresh);

  const show = () => {
    const [from, to] = [box.scrollLeft - left, box.scrollLeft + box.clientWidth - left];
    for (const name of box.querySelectorAll(".name, .claim")) name.setAttribute("transform", `translate(${box.scrollLeft})`);
    const isInSight = (item, size) => {  // what is not costs no time
      const seen = item.from * wide < to + 200 && item.from * wide + size > from - 200;
      if (seen !== item.seen) item.each.style.display = seen ? "" : "none";
      item.seen = seen;
      return seen;
    };
    for (const bar of bars) {
      const size = bar.size * wide;
      if (!isInSight(bar, size)) continue;
      bar.each.classList.toggle("narrow", size < 20 && !bar.each.hasAttribute("overflow"));
      bar.text.setAttribute("x", 5 + Math.max(0, Math.min(box.scrollLeft - bar.from * wide, size)));
    }
    for (const part of parts) {
      const size = part.size * wide;
      const least = Math.min(part.each.dataset.records, 200);  // in pixels; the opening part may have many more records
      const drawn = isInSight(part, 2 * size) && size > least;  // its messages may arrive in the next part
      part.each.classList.toggle("narrow", size < 4 * least);
      if (drawn === part.drawn) continue;
      part.drawn = drawn;
      draw(part);
    }
    mark(start + (Math.max(0, from) / wide) * (end - start), start + (Math.min(wide, to) / wide) * (end - start));
    refresh();
  };
  const middle = () => {  // the failure stays where it is, if it is in sight
    const at = failed ? percent(failed, "x1") * wide + left - box.scrollLeft : 0;
    return at > 0 && at < box.clientWidth ? at : box.clientWidth / 2;
  };
  const zoom = (factor, x = middle()) => {
    const at = (box.scrollLeft + x - left) / wide;
    wide = Math.min(Math.max(wide * factor, box.clientWidth - margins), widest);
    span.setAttribute("width", wide);
    span.parentNode.setAttribute("width", wide + margins);
    box.scrollLeft = at * wide + left - x;
    show();
  };

  let apart = 0;
  box.firstElementChild.removeAttribute("viewBox");
  box.addEventListener("scroll", show);
  const inside = (x) => x - box.getBoundingClientRect().left;
  box.addEventListener("wheel", (event) => {
    if (!event.ctrlKey) return;
    event.preventDefault();
    zoom(Math.exp(-event.deltaY / 300), inside(event.clientX));
  }, { passive: false });
  box.addEventListener("touchmove", (event) => {
    const [one, two] = event.touches;
    const now = two ? Math.hypot(one.clientX - two.clientX, one.clientY - two.clientY) : 0;
    if (two) event.preventDefault();
    if (now && apart) zoom(now / apart, inside((one.clientX + two.clientX) / 2));
    apart = now;
  }, { passive: false });
  box.addEventListener("keydown", ({ key }) => {
    if ("+=-".includes(key)) zoom(key === "-" ? 2 / 3 : 3 / 2);
  });
  for (const [name, factor] of [["closer", 2], ["further", 1 / 2], ["whole", 0]]) {
    const button = document.getElementById(name);
    if (button) button.addEventListener("click", () => zoom(factor));
  }

  if (box.dataset.to) {  // the span from the fault to the failure fills the box
    const [from, to] = [box.dataset.from, box.dataset.to].map((at) => Math.max(0, (at - start) / (end - start)));
    zoom((box.clientWidth - margins) / ((to - from) * wide));
    box.scrollLeft = from * wide;
  } else {
    const first = parts.find((part) => part.drawn);
    zoom(1);
    const isNear = failed && (!first || (percent(failed, "x1") - first.from - first.size) * wide < box.clientWidth / 2);
    box.scrollLeft = isNear ? percent(failed, "x1") * wide + left - box.clientWidth * 0.7 : first ? first.from * wide : 0;
  }
  show();
  for (const pan of document.querySelectorAll(".pan")) pan.hidden = false;
});
