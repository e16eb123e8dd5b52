// Package warm tests that workers with a model stay, and that the next start of a program gets the local answers from
// them. It also runs the guide to models.
package warm
