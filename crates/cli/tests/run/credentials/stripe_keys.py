"""Creates charges with Stripe's SDK under several API keys, and prints the ID or the status of each."""

import sys

import stripe

port, refreshed, connected = sys.argv[1:]
stripe.api_base = f"http://127.0.0.1:{port}"

for key, api_key, account in [
    (refreshed, "sk_test_old", None),
    (refreshed, "sk_test_new", None),
    (refreshed, "sk_test_newer", None),
    ("order-42", "sk_test_alice_python", None),
    ("order-42", "sk_test_bob_python", None),
    (connected, "sk_test_platform", "acct_1"),
    (connected, "sk_test_platform", "acct_2"),
]:
    try:
        options = {"idempotency_key": key, "api_key": api_key, "stripe_account": account}
        print(stripe.Charge.create(amount=100, currency="eur", **options).id)
    except stripe.StripeError as error:
        print(error.http_status)
