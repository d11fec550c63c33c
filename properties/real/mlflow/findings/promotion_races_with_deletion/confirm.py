"""One client promotes a model's only version while another deletes it. No version or alias may remain."""

import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.real_servers import concurrently, free_port, postgres, serve

ROUNDS = 30
PORT = free_port()
ENV = {"MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false", "MLFLOW_DISABLE_TELEMETRY": "true"}
PROMOTIONS = {
    "latest_versions": ("/model-versions/transition-stage", {"stage": "Production", "archive_existing_versions": True}),
    "aliases": ("/registered-models/alias", {"alias": "champion"}),
}
ORDERS = {
    "promotion first": lambda promote, delete: (promote(), delete()),
    "deletion first": lambda promote, delete: (delete(), promote()),
    "at the same time": concurrently,
}
api = httpx.Client(base_url=f"http://127.0.0.1:{PORT}/api/2.0/mlflow", timeout=120, trust_env=False)


def leftover(field, order, number):
    name = f"{field} {order} {number}"
    path, arguments = PROMOTIONS[field]
    version = {"name": name, "version": "1"}

    def promote():
        time.sleep(number % 10 / 1000)
        api.post(path, json=version | arguments)

    def delete():
        while (response := api.request("DELETE", "/model-versions/delete", json=version)).status_code == 503:
            pass  # the two requests can also deadlock
        response.raise_for_status()

    api.post("/registered-models/create", json={"name": name}).raise_for_status()
    api.post("/model-versions/create", json={"name": name, "source": "s3://models/iris"}).raise_for_status()
    ORDERS[order](promote, delete)
    return api.get("/registered-models/get", params={"name": name}).json()["registered_model"].get(field)


def shows(field, order):
    found = [left for number in range(ROUNDS) if (left := leftover(field, order, number))]
    print(f"{order}: the model keeps {field} in {len(found)} of {ROUNDS} rounds", *found[:1])
    return bool(found)


with postgres() as db_port, TemporaryDirectory() as directory:
    store = f"postgresql+psycopg2://postgres@127.0.0.1:{db_port}/postgres"
    command = "mlflow", "server", "--backend-store-uri", store, "--port", str(PORT), "--workers", "1"
    with serve(command, PORT, cwd=directory, env=ENV):
        results = [[shows(field, order) for order in ORDERS] for field in PROMOTIONS]
sys.exit(0 if all(result == [False, False, True] for result in results) else 1)
