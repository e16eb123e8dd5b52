// Package gpus tests shares of GPUs, cards that other people use, and what libraries do in a task without a GPU or with few
// CPUs. The cards are those of harness.MockGPUs; the libraries are real.
package gpus
