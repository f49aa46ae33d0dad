"""An agent that is a program: it passes its task to the model, and prints the reply."""

import json
import os
import sys
from urllib.request import Request, urlopen

if task := sys.stdin.read():
    body = {"model": "any", "messages": [{"role": "user", "content": task}]}
    key = os.environ["OPENAI_API_KEY"]
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {key}"}
    url = os.environ["OPENAI_BASE_URL"] + "/chat/completions"
    with urlopen(Request(url, json.dumps(body).encode(), headers)) as response:
        reply = json.load(response)["choices"][0]["message"]["content"]
    sys.stdout.write(" ".join((reply or "").split()) or "wait")
