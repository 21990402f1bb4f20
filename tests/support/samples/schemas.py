"""JSON Schemas of a few kilobytes that are costly to evaluate."""


def build_doubling_schema(levels=36):
    """Each level applies the next one twice, so validating any value takes 2 ** `levels` steps."""
    definitions = {f"t{n}": {"allOf": [{"$ref": f"#/$defs/t{n + 1}"}] * 2} for n in range(levels)}
    return {"$defs": {**definitions, f"t{levels}": {"type": "object"}}, "$ref": "#/$defs/t0"}


def build_pattern_schema(patterns=2_000, *, salt=""):
    """Each pattern takes about 0.1 s and 4 MB to compile."""
    return {"properties": {f"p{n}": {"pattern": rf"^\p{{L}}{{1,100}}{salt}x{n}$"} for n in range(patterns)}}
