package physicsjs

import (
	"context"
	"encoding/json"
	"fmt"
	"math"

	"pytasks/taskpacks"
)

const (
	gravitation = 6.6743e-11 // G, m3/(kg s2)
	earthMass   = 5.972e24   // kg
	earthRadius = 6378.1e3   // m

	dragCoefficient = 0.5      // c, for a sphere
	airDensity      = 1.184    // rho, kg/m3
	airViscosity    = 15.52e-6 // nu, m2/s

	// maxSteps limits a run. Each step adds about 200 bytes to the result, which may have 64 MiB.
	maxSteps = 250_000

	// checkEvery is the number of steps between two checks whether the context has ended.
	checkEvery = 1024
)

// Pack is the pack "physicsjs".
var Pack = taskpacks.Pack{Name: "physicsjs", Version: "1.0", Funcs: []taskpacks.Func{
	taskpacks.Define("physicsjs.main.mov3d", mov3d, taskpacks.ReadsNoFiles(),
		taskpacks.Doc("A sphere thrown over the Earth's surface, with or without drag.")),
}}

type throw struct {
	Dt     float64   `json:"dt"`
	R0     []float64 `json:"r0" text:"<class 'list'>"`
	V0     []float64 `json:"v0" text:"<class 'list'>"`
	Mass   float64   `json:"mass"`
	Radius float64   `json:"radius"`
	Drag   bool      `json:"drag"`
}

// validate describes the first problem to the caller.
func (in *throw) validate() error {
	switch {
	case len(in.R0) != 3:
		return fmt.Errorf("r0 must be a list of three numbers, [x, y, z] in m, not of %d", len(in.R0))
	case len(in.V0) != 3:
		return fmt.Errorf("v0 must be a list of three numbers, [x, y, z] in m/s, not of %d", len(in.V0))
	case in.Dt <= 0:
		return fmt.Errorf("dt must be above 0 s, not %v", in.Dt)
	case in.Mass <= 0:
		return fmt.Errorf("mass must be above 0 kg, not %v", in.Mass)
	case in.Radius < 0:
		return fmt.Errorf("radius must be 0 m or more, not %v", in.Radius)
	}
	return nil
}

// mov3d uses the explicit Euler method: each step uses the velocity and the acceleration at its
// start.
func mov3d(ctx context.Context, in throw) (json.RawMessage, error) {
	if err := in.validate(); err != nil {
		return nil, taskpacks.Permanent(err)
	}
	r, v := vec3(in.R0), vec3(in.V0)
	var rows []row
	for n := 0; ; n++ {
		if n%checkEvery == 0 && ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		ke, pe := in.energies(r, v)
		now := row{t: float64(n) * in.Dt, r: r, v: v, ke: ke, pe: pe}
		if !now.finite() {
			return nil, taskpacks.Permanent(
				fmt.Errorf("the numbers became too large for a float at step %d: use a smaller dt", n))
		}
		if r[1]-in.Radius < 0 {
			return encode(append(rows, now)), nil
		}
		if n == maxSteps {
			return nil, taskpacks.Permanent(fmt.Errorf("the sphere is still in the air after %d steps (%v s): "+
				"use a larger dt or a slower throw", maxSteps, now.t))
		}
		now.a = in.acceleration(r, v)
		rows = append(rows, now)
		r, v = r.plus(v, in.Dt), v.plus(now.a, in.Dt)
	}
}

// acceleration returns the acceleration by gravity and, if in.Drag is set, by drag.
func (in *throw) acceleration(r, v vec3) vec3 {
	fromCentre := vec3{r[0], r[1] + earthRadius, r[2]}
	distance := fromCentre.length()
	a := vec3{}.plus(fromCentre, -gravitation*earthMass/(distance*distance*distance))
	if in.Drag {
		diameter, section := 2*in.Radius, math.Pi*in.Radius*in.Radius
		drag := airViscosity*diameter + 0.5*airDensity*dragCoefficient*section*v.length()
		a = a.plus(v, -drag/in.Mass)
	}
	return a
}

// energies returns the kinetic energy, and the potential energy of the sphere's lowest point
// relative to the ground at the origin. It does not simply subtract the two distances to the
// Earth's centre, because that would lose nine of the sixteen digits.
func (in *throw) energies(r, v vec3) (ke, pe float64) {
	speed := v.length()
	height := r[1] - in.Radius
	distance := vec3{r[0], height + earthRadius, r[2]}.length()
	above := (r[0]*r[0] + r[2]*r[2] + height*(height+2*earthRadius)) / (distance + earthRadius)
	return 0.5 * in.Mass * speed * speed, gravitation * earthMass * in.Mass / earthRadius * above / distance
}

// vec3 is a vector in space: x, y (up), z.
type vec3 [3]float64

// plus returns a + scale b.
func (a vec3) plus(b vec3, scale float64) vec3 {
	return vec3{a[0] + scale*b[0], a[1] + scale*b[1], a[2] + scale*b[2]}
}

func (a vec3) length() float64 { return math.Sqrt(a[0]*a[0] + a[1]*a[1] + a[2]*a[2]) }

// places is 10 to the power of the decimal places in the result.
const places = 1e6

// row is the state of the sphere at a point in time.
type row struct {
	t       float64
	r, v, a vec3
	ke, pe  float64
}

func (w *row) finite() bool {
	sum := w.t + w.ke + w.pe // if one value is NaN or infinite, so is the sum
	for i := range 3 {
		sum += w.r[i] + w.v[i]
	}
	return !math.IsNaN(sum) && !math.IsInf(sum, 0)
}

// encode writes the result of a run. The last row has no acceleration. encode writes the JSON
// itself, because encoding/json takes several times as long for so many numbers.
func encode(rows []row) json.RawMessage {
	steps := rows[:len(rows)-1]
	w := writer{buf: make([]byte, 0, 256*len(rows))}
	zero := func(*row) vec3 { return vec3{} }

	w.scalars("t", rows, func(r *row) float64 { return r.t })
	w.vectors("r", rows, func(r *row) vec3 { return r.r })
	w.vectors("v", rows, func(r *row) vec3 { return r.v })
	w.vectors("a", steps, func(r *row) vec3 { return r.a })
	w.vectors("w", rows, zero)
	w.vectors("alpha", steps, zero)
	for _, energy := range []struct {
		name string
		of   func(*row) float64
	}{
		{"ke", func(r *row) float64 { return r.ke }},
		{"pe", func(r *row) float64 { return r.pe }},
		{"me", func(r *row) float64 { return r.ke + r.pe }},
	} {
		w.scalars(energy.name, rows, energy.of)
		unit := firstOf(rows, energy.of)
		w.scalars("n"+energy.name, rows, func(r *row) float64 { return energy.of(r) / unit })
	}
	return append(w.buf, '}')
}

// firstOf returns the first value that is not 0 after rounding, or 1 if there is none.
func firstOf(rows []row, of func(*row) float64) float64 {
	for i := range rows {
		if value := of(&rows[i]); round(value) != 0 {
			return value
		}
	}
	return 1
}

// writer writes a JSON object of lists.
type writer struct{ buf []byte }

func (w *writer) name(name string) {
	separator := byte(',')
	if len(w.buf) == 0 {
		separator = '{'
	}
	w.buf = append(w.buf, separator, '"')
	w.buf = append(w.buf, name...)
	w.buf = append(w.buf, '"', ':')
}

func (w *writer) scalars(name string, list []row, of func(*row) float64) {
	w.column(name, len(list), func(i int) { w.number(of(&list[i])) })
}

func (w *writer) vectors(name string, list []row, of func(*row) vec3) {
	w.column(name, len(list), func(i int) {
		for axis, value := range of(&list[i]) {
			w.buf = append(w.buf, "[,,"[axis])
			w.number(value)
		}
		w.buf = append(w.buf, ']')
	})
}

func (w *writer) column(name string, length int, element func(i int)) {
	w.name(name)
	w.buf = append(w.buf, '[')
	for i := range length {
		if i > 0 {
			w.buf = append(w.buf, ',')
		}
		element(i)
	}
	w.buf = append(w.buf, ']')
}

func (w *writer) number(f float64) { w.buf = taskpacks.AppendFloat(w.buf, round(f)) }

// round rounds to six decimal places, with halves to even, and converts -0 to 0. Numbers that are
// too large to have decimal places are returned unchanged.
func round(f float64) float64 {
	if math.Abs(f) >= 1<<53/places {
		return f
	}
	return math.RoundToEven(f*places)/places + 0
}
