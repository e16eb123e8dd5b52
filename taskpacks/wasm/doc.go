// Package wasm runs packs of WebAssembly modules, built for WASI preview 1. A module is a program
// that reads its arguments and prints its result. It runs inside the node, without a separate
// process, on any platform, and can only compute. docs/guide/wasm.md lists what a module can use.
//
// Each call gets a new instance of the module, with fresh memory. A module is compiled once, when
// its pack is opened, and the machine code is kept on disk. Memory, tables, the result and files
// are limited. To limit the time, end the call's context: the module stops at its next loop or
// function call.
//
// wazero checks every memory access of a module. There is no second barrier: code that gets past
// wazero has access to the node.
//
// Start reading in pack.go for what is checked when a pack is opened, and in call.go for a call.
package wasm
