"""A call with Stripe's SDK under a stored key. Keep the key after any exception: none says anything about earlier attempts."""

from typing import Any

import stripe
from intent import Unsettled

MAY_HAVE_RUN = ("in-flight", "failed", "abandoned", "response-not-kept")


def pay(api: str, token: str, key: str, params: Any, retries: int = 8) -> stripe.PaymentIntent:
    client = stripe.StripeClient(token, base_addresses={"api": api}, max_network_retries=retries)
    try:
        return client.v1.payment_intents.create(params, {"idempotency_key": key})
    except stripe.StripeError as error:
        if error.headers.get("x-idempotency-refusal") in MAY_HAVE_RUN:
            raise Unsettled(error.user_message) from error
        raise
