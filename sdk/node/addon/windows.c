// Finds Node-API in the running program. An import library would name node.exe, and the addon
// would then not load in Electron or a renamed executable.

#include <stdbool.h>
#include <windows.h>

// `build` writes imports.h, with an IMPORT(name) for each function that the other files use.
#define IMPORT(name) FARPROC __imp_##name;
#include "imports.h"
#undef IMPORT

bool link_to_host(void) {
  HMODULE host = GetModuleHandleW(NULL), self;
#define IMPORT(name) \
  if (!(__imp_##name = GetProcAddress(host, #name))) return false;
#include "imports.h"
  // Node unloads a worker's addons when it ends, but our threads live on.
  DWORD flags = GET_MODULE_HANDLE_EX_FLAG_FROM_ADDRESS | GET_MODULE_HANDLE_EX_FLAG_PIN;
  return GetModuleHandleExW(flags, (LPCWSTR)(void *)link_to_host, &self);
}
