//go:build !cgo

package trine

// Go turns cgo off without a C compiler and in cross builds. This names the remedy in the error.
var _ = trine_needs_CGO_ENABLED_1_and_a_C_compiler
