// A Web Worker: searches one slice per message. The program comes along whenever it changes.

import { SearchLoop } from "./search.js";

/** @type {SearchLoop} */
let loop;

self.onmessage = ({ data: { program, slice } }) => {
  if (program) loop = new SearchLoop(program);
  const result = loop.search(slice);
  self.postMessage({ result, hashes: result.stopped - slice.first * loop.program.versions });
};
