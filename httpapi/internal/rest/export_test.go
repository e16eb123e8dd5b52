package rest

// These are for the tests, which use the whole API and so are in a package of their own.

const RecheckEvery = recheckEvery
const SmallBody = smallBody

var CatchAbort = catchAbort
