"""An agent of the OpenAI Agents SDK that reads a trip from a request; see `framework_agent.py`."""

import sys

from agents import Agent, ModelBehaviorError, Runner
from pydantic import BaseModel


class Trip(BaseModel):
    """A booking."""

    origin: str
    destination: str


agent = Agent(
    "Booking", instructions="Extract the two cities of the trip as JSON.", output_type=Trip
)
try:
    trip = Runner.run_sync(agent, sys.stdin.read()).final_output
    print(f"{trip.origin} to {trip.destination}")
except ModelBehaviorError:  # the reply was cut at its token limit
    print("No booking.")
