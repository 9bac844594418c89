"""Creates a charge with Stripe's SDK, which gives up on each attempt after a second and retries as it does by default."""

import sys

import stripe

stripe.api_base = sys.argv[1]
stripe.api_key = "sk_test_of_alice"
stripe.default_http_client = stripe.RequestsClient(timeout=1)
print(stripe.Charge.create(amount=100, currency="eur").id)
