"""What openapi.json says: routes, parameters and the fields of requests and answers."""


def check_openapi(old, new, say):
    for path, methods in old["paths"].items():
        for method, operation in methods.items():
            name = f"{method.upper()} {path}"
            if method not in new["paths"].get(path, {}):
                say(f"{name} is gone from openapi.json")
                continue
            now = new["paths"][path][method]
            old_parameters = {(p["in"], p["name"].lower()) for p in operation.get("parameters", [])}
            new_parameters = {(p["in"], p["name"].lower()): p for p in now.get("parameters", [])}
            for place, parameter in sorted(old_parameters - new_parameters.keys()):
                say(f"{name}: the {place} parameter {parameter} is gone")
            for (place, parameter), meant in sorted(new_parameters.items()):
                if meant.get("required") and (place, parameter) not in old_parameters:
                    say(f"{name}: needs a new {place} parameter {parameter}")
            for side, before, after in [
                ("request", {"": operation.get("requestBody", {})}, {"": now.get("requestBody", {})}),
                ("answer", operation["responses"], now["responses"]),
            ]:
                for status, body in before.items():
                    if side == "answer" and status not in after:
                        say(f"{name}: the answer {status} is gone")
                        continue
                    for form, content in body.get("content", {}).items():
                        where = f"{name}: {side} {status} {form}".replace("  ", " ")
                        if form not in after[status].get("content", {}):
                            say(f"{where} is gone")
                        elif "schema" in content:
                            check_schema(
                                content["schema"],
                                after[status]["content"][form]["schema"],
                                (old, new),
                                side,
                                where,
                                say,
                                set(),
                            )


def resolved(schema, document):
    while "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    # `null` or something is that something.
    for several in ("oneOf", "anyOf"):
        parts = [part for part in schema.get(several, []) if part.get("type") != "null"]
        if len(parts) == 1:
            return resolved(parts[0], document)
    return schema


def kinds(schema):
    kind = schema.get("type", [])
    return {kind} if isinstance(kind, str) else set(kind)


def check_schema(old, new, documents, side, where, say, seen):
    """Answers keep their fields and types; requests are taken as before."""
    if "$ref" in old:
        if old["$ref"] in seen:
            return
        seen = seen | {old["$ref"]}
    old, new = resolved(old, documents[0]), resolved(new, documents[1])
    before, after = kinds(old), kinds(new)
    if (
        before
        and after
        and not (before <= after if side == "request" else after - {"null", "integer"} <= before | {"null"})
    ):
        say(f"{where} is {'|'.join(sorted(after))}, was {'|'.join(sorted(before))}")
    for value in old.get("enum", []) if side == "request" else []:
        if "enum" in new and value not in new["enum"]:
            say(f"{where}: {value!r} is not taken any more")
    for field, inner in old.get("properties", {}).items():
        if field not in new.get("properties", {}):
            say(f"{where}: the field {field} is gone")
        else:
            check_schema(inner, new["properties"][field], documents, side, f"{where}.{field}", say, seen)
    if side == "request":
        for field in set(new.get("required", [])) - set(old.get("required", [])):
            say(f"{where}: needs the field {field}")
    else:
        for field in set(old.get("required", [])) & set(new.get("properties", {})) - set(new.get("required", [])):
            say(f"{where}: the field {field} may be missing")
    if "items" in old and "items" in new:
        check_schema(old["items"], new["items"], documents, side, f"{where}[]", say, seen)
