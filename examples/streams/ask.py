"""Asks for a streamed answer through port 10000. Usage: python3 ask.py KEY"""

import sys

import openai

client = openai.OpenAI(base_url="http://127.0.0.1:10000/v1", api_key="key-of-alice")
stream = client.chat.completions.create(
    model="sample",
    messages=[{"role": "user", "content": "Say something."}],
    stream=True,
    extra_headers={"Idempotency-Key": sys.argv[1]},
)
for chunk in stream:
    print(chunk.choices[0].delta.content or "", end="", flush=True)
print("(replayed)" if "idempotent-replayed" in stream.response.headers else "")
