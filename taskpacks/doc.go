// Package taskpacks defines tasks in Go, and describes the tasks of all other packs.
//
// A func is a typed Go function with a full name, "<pack>.main.<function>". A pack is a set of
// funcs with a name and a version. A node keeps its packs in a registry. This is a pack:
//
//	package shapes
//
//	var Pack = taskpacks.Pack{Name: "shapes", Version: "1.0", Funcs: []taskpacks.Func{
//		taskpacks.Define("shapes.main.area", area, taskpacks.Timeout(time.Second)),
//	}}
//
//	type rect struct {
//		Width  float64 `json:"width"`
//		Height float64 `json:"height" default:"1.0"`
//	}
//
//	func area(ctx context.Context, in rect) (float64, error) { return in.Width * in.Height, nil }
//
// You can unit-test area like any other function. This package needs only the standard library.
//
// Packs can also be installed into a running cluster. Such a pack is a folder with a manifest (type
// Manifest, file package.json) and code in Python, programs or WebAssembly modules. The packages
// below this one open these folders and turn their tasks into funcs; packdir chooses the right one.
// docs/guide/packs.md is for people who write such packs.
//
// When you write a func, keep in mind:
//
//   - It may run more than once for one task, because a node was lost or an attempt failed. Make
//     sure that a second run does no harm. CallFrom(ctx) returns the task's id and the attempt.
//   - ctx is cancelled when the task times out, when it is cancelled and when the node stops.
//     Return then: the func keeps its slot until it returns. The task does not start on another
//     node before the func has returned or the node's process has ended. If the func still runs 30
//     s after its timeout, the task fails for good, even if it has attempts left.
//   - If the func returns an error, the attempt has failed and may be tried again. Wrap the error
//     in Permanent if another attempt would not help. A panic becomes a *PanicError. But Go cannot
//     recover from a panic in a goroutine that the func started, a stack overflow or concurrent
//     writes to a map: they end the node's process.
//   - Numbers are exact. Use *big.Int for integers of any size. Use Float inside results if 5.0
//     must not become 5. Params and fields of type any receive numbers as json.Number.
//
// This package does not queue or retry tasks and does not enforce timeouts. Packages fsm, scheduler
// and node/executor do that. Spec.Check checks arguments as raw JSON, so that any node can refuse a
// call before it is queued.
//
// Start reading in define.go for what the author of a func writes, in spec.go for how arguments are
// checked, in type.go for types, and in manifest.go for packs in folders.
package taskpacks
