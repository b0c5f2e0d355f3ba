"""The server of the checks against models, in which a refused request is an answer like any other."""

from tests.checks.harness import FailureError, Json, Server, document


class ModelServer(Server):
    """`holdfast up`, and perhaps one more slave."""

    def start_answering(self) -> None:
        """While a tier is held, some partitions may not begin. So it need not be ready."""
        self.launch()
        self.wait("a start", lambda: self.trouble("/api/v1/definitions"))

    def start_slave(self) -> None:
        joining = ["--join", self.peer_address, "--data", str(self.folder / "slave")]
        self.spawn("slave", "node", "--role", "slave", "--name", "slave", *joining)

    def call(
        self, method: str, path: str, body: Json | str | None = None, key: str = "", timeout: float = 0
    ) -> tuple[int, Json]:
        """The status is 0 if there was no answer."""
        status, content = self.exchange(method, path, body, {"Idempotency-Key": key} if key else {}, timeout)
        return status, document(content)

    def trouble(self, path: str, method: str = "GET", body: Json | None = None) -> str | None:
        """Why a request has failed that may succeed later."""
        status, answer = self.call(method, path, body)
        if status not in (0, 200, 202, 204, 409, 429, 503, 504):
            raise FailureError(f"{method} {path}: {status} {answer}")
        return None if 200 <= status < 300 else f"{status} {answer}"

    def put(self, path: str, body: Json | None = None) -> None:
        self.wait(f"PUT {path}", lambda: self.trouble(path, "PUT", body))

    def define(self, definitions: Json) -> None:
        """Does not wait for a changed metric to change over, as the request itself would."""

        def trouble() -> str | None:
            status, answer = self.call("PUT", "/api/v1/definitions", definitions, timeout=0.3)
            if status in (400, 422):
                raise FailureError(f"definitions are refused: {answer}")
            if status == 200:
                return None
            planned = self.call("PUT", "/api/v1/definitions?dry_run=true", definitions)[1]
            return None if planned.get("changes") == [] else f"{status} {answer} {planned}"

        self.wait("definitions to be in force", trouble)
