"""A call with OpenAI's SDK under a stored key. Keep the key after any exception: none says anything about earlier attempts."""

from typing import Any

import openai
from intent import Unsettled

MAY_HAVE_RUN = ("in-flight", "failed", "abandoned", "response-not-kept")


def complete(api: str, token: str, key: str, params: dict[str, Any], retries: int = 8) -> Any:
    client = openai.OpenAI(base_url=api, api_key=token, max_retries=retries)
    try:
        return client.chat.completions.create(**params, extra_headers={"Idempotency-Key": key})
    except openai.APIStatusError as error:
        if error.response.headers.get("x-idempotency-refusal") in MAY_HAVE_RUN:
            raise Unsettled(error.message) from error
        raise
