// Calls a user's compiled kernel. kernels/functions/browser/ builds programs, and reviews the results.

import { decode } from "./search.js";

/**
 * @typedef {{module: string, image: string, image_at: number, arena_bytes: number, frame: string[], block: number,
 *   records_max: number}} Program
 * @typedef {{run: number, program: string, start: string, count: number, part: number, enough: number}} Slice
 */

/** A slice is sized for half of this time, and ends early after it. */
const SLICE_MS = 1000;
const PAGE_BYTES = 65536;

export class KernelLoop {
  /** @param {Program} program */
  constructor(program) {
    const image = new Uint8Array(decode(program.image));
    let free = program.image_at;
    /** @param {number} bytes */
    const reserve = (bytes) => {
      const at = free;
      free = (free + bytes + 63) & ~63;
      return at;
    };
    const fields = {
      addresses: reserve(image.length),
      stop_flag: reserve(1), // never set: a page without TLS cannot share memory with its workers
      results: reserve(8 * program.block),
      records: reserve(16 * (program.records_max + program.block)),
      arena: reserve(program.arena_bytes),
      arena_bytes: program.arena_bytes,
    };
    const frameAt = reserve(8 * program.frame.length);
    const memory = new WebAssembly.Memory({ initial: Math.ceil(free / PAGE_BYTES) });
    const env = {
      __linear_memory: memory,
      __stack_pointer: new WebAssembly.Global({ value: "i32", mutable: true }, program.image_at),
      __indirect_function_table: new WebAssembly.Table({ initial: 1, element: "anyfunc" }),
      fmod: (/** @type {number} */ a, /** @type {number} */ b) => a % b,
    };
    const instance = new WebAssembly.Instance(new WebAssembly.Module(decode(program.module)), { env });
    this.call = /** @type {(frame: number) => bigint} */ (instance.exports.search);
    this.program = program;
    new Uint8Array(memory.buffer).set(image, program.image_at);
    this.frame = new BigInt64Array(memory.buffer, frameAt, program.frame.length);
    this.records = new BigInt64Array(memory.buffer, fields.records);
    this.set(fields);
  }

  /** @param {Record<string, number | bigint>} fields */
  set(fields) {
    for (const [name, value] of Object.entries(fields)) this.frame[this.program.frame.indexOf(name)] = BigInt(value);
  }

  /** @param {string} name */
  get(name) {
    return this.frame[this.program.frame.indexOf(name)];
  }

  /**
   * Return where the search stopped, the offsets whose results are not 0, and a checksum for each part of the slice.
   * @param {Slice} slice
   */
  search(slice) {
    const began = performance.now();
    const start = BigInt(slice.start);
    /** @type {[number, string][]} */
    const records = [];
    const checksums = [];
    let stopped = 0;
    let hits = 0;
    let hasRoom = true;
    while (stopped < slice.count && hasRoom) {
      const count = Math.min(slice.part, slice.count - stopped);
      const records_max = this.program.records_max - records.length;
      this.set({ start: start + BigInt(stopped), count, records_max, hits_max: slice.enough - hits });
      stopped += Number(this.call(this.frame.byteOffset));
      for (let index = 0; index < this.get("record_count"); index++) {
        const result = this.records[2 * index + 1];
        records.push([Number(this.records[2 * index] - start), String(result)]);
        if (result > 0) hits++;
      }
      const checksum = this.get("checksum");
      checksums.push(Number(BigInt.asUintN(32, checksum ^ (checksum >> 32n))));
      const isLate = performance.now() - began > SLICE_MS;
      hasRoom = !isLate && records.length < this.program.records_max && hits < slice.enough;
    }
    return { run: slice.run, stopped, records, checksums, busy_ms: performance.now() - began };
  }
}
