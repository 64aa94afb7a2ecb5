"""Programs for developers, which write generated code and pages. Not part of the wheel."""
