version: v2
modules:
  - path: api
lint:
  ignore:
    - api/google # unmodified copies from github.com/googleapis/googleapis
  use:
    - STANDARD
  except:
    # Several services share messages from one file, and some RPCs return the object itself.
    - RPC_REQUEST_RESPONSE_UNIQUE
    - RPC_RESPONSE_STANDARD_NAME
    - RPC_REQUEST_STANDARD_NAME
    - SERVICE_SUFFIX
