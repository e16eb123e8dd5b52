package tasks

// These are for the tests, which use the whole API and so are in a package of their own.

const MaxListBytes = maxListBytes
const MaxWaitIDs = maxWaitIDs

var Unfinished = unfinished
