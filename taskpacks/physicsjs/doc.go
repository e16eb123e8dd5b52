// Package physicsjs is a pack for classical mechanics. Web pages can animate the results of its
// simulations.
//
// physicsjs.main.mov3d throws a sphere over the Earth's surface. It ends when the lowest point of
// the sphere is below the ground (r.y - radius < 0). Its params are:
//
//	dt      float   duration of a step in s, above 0
//	r0      list    initial position of the centre, [x, y, z] in m; y points up, and the ground is y = 0
//	v0      list    initial velocity, [x, y, z] in m/s
//	mass    float   in kg, above 0
//	radius  float   in m, 0 or more
//	drag    bool    whether the air slows the sphere down
//
// The Earth is a point mass 6378.1 km below the origin, and the ground is flat. The drag of air at
// 25 degrees Celsius is -(nu D + rho c A |v| / 2) v, where D is the diameter and A is the
// cross-section. The result is an object of lists:
//
//	t               time in s
//	r, v, a         position, velocity and acceleration, [x, y, z] each
//	w, alpha        angular velocity and acceleration, [x, y, z] each; always zero, because the sphere does not rotate
//	ke, pe, me      kinetic, potential and mechanical energy in J; pe is 0 if the lowest point is on the ground
//	nke, npe, nme   the same, divided by their first value that is not 0
//
// All numbers are rounded to six decimal places. There is a row for each step, and the last row is
// the first one below the ground. a and alpha apply to the step after their row, so they have one
// row less.
//
// A run is refused after 250,000 steps, because the sphere may never come down.
//
// Start reading at mov3d. encode writes the result.
package physicsjs
