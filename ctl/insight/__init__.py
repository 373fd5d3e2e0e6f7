"""Commands that explain the state and the history of objects. kubectl does not have them."""
