version = "0.8.0"
