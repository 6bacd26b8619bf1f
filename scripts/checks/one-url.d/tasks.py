"""The job that docs/guides/one-url.md enqueues."""


def send_receipt(order: str) -> None:
    """Appends the order to the file `done`, which thus has one line for each run of a job."""
    with open("done", "a") as done:
        done.write(f"{order}\n")
