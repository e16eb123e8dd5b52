"""Notices what a call does that would go differently in its caller. pytasks._checks turns the notes into warnings."""
