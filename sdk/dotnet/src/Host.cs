#if NET
using System.Diagnostics.CodeAnalysis;
using System.Runtime.InteropServices;
using System.Runtime.Loader;
#endif

namespace Trine;

/// <summary>Adapts to how this assembly was loaded: by an application, or as part of a plug-in.</summary>
internal static class Host
{
    private static readonly CancellationTokenSource Unloading = new();
    private static readonly CancellationTokenSource Exit = new();
#if NET
    /// <summary>A context that nothing refers to is unloaded, although its plug-in still runs.</summary>
    private static AssemblyLoadContext? s_context = AssemblyLoadContext.GetLoadContext(typeof(Host).Assembly);
#endif

    static Host()
    {
        AppDomain.CurrentDomain.ProcessExit += OnExit;
#if NET
        if (s_context is { IsCollectible: true })
        {
            s_context.Unloading += _ =>
            {
                s_context = null;
                Unload();
            };
        }
        else if (s_context is not null)
        {
            // An exit raises this event first. Moving to the end lets the application's exit
            // handlers finish their work with its seats.
            s_context.Unloading += _ =>
            {
                AppDomain.CurrentDomain.ProcessExit -= OnExit;
                AppDomain.CurrentDomain.ProcessExit += OnExit;
                Exit.Cancel();
                // A handler may join a thread that works for as long as it has its seat.
                System.Threading.Tasks.Task.Delay(TimeSpan.FromSeconds(60)).GetAwaiter().OnCompleted(Registry.CloseAll);
            };
        }
#else
        if (!AppDomain.CurrentDomain.IsDefaultAppDomain())
        {
            AppDomain.CurrentDomain.DomainUnload += (_, _) => Unload();
        }
#endif
    }

    /// <summary>Canceled at an unload or exit. A running thread would keep a plug-in loaded, and Mono alive.</summary>
    public static CancellationToken Unloaded => Unloading.Token;

    /// <summary>Canceled before the application's exit handlers run.</summary>
    public static CancellationToken Exiting => Exit.Token;

    /// <summary>Runs before the first native call. A host does not search a plug-in's runtimes/.</summary>
#if NET
    [UnconditionalSuppressMessage("SingleFile", "IL3000", Justification = "An empty location is handled.")]
#endif
    public static void FindLibrary()
    {
#if NET
        var runtime = RuntimeInformation.RuntimeIdentifier;
        var (system, file) = OperatingSystem.IsWindows() ? ("win", "trine.dll")
            : OperatingSystem.IsMacOS() ? ("osx", "libtrine.dylib")
            : (runtime.Contains("musl") || runtime.Contains("alpine") ? "linux-musl" : "linux", "libtrine.so");
        var platform = $"{system}-{RuntimeInformation.ProcessArchitecture}".ToLowerInvariant();
        var assembly = typeof(Host).Assembly;
        if (Path.GetDirectoryName(assembly.Location) is not { Length: > 0 } directory)
        {
            return;
        }
        var path = Path.Combine(directory, "runtimes", platform, "native", file);
        try
        {
            NativeLibrary.SetDllImportResolver(
                assembly, (name, _, _) => name == "trine" && NativeLibrary.TryLoad(path, out var found) ? found : 0);
        }
        catch (InvalidOperationException)
        {
            // The application has set its own.
        }
#endif
    }

    private static void OnExit(object? sender, EventArgs arguments) => Unload();

    private static void Unload()
    {
        AppDomain.CurrentDomain.ProcessExit -= OnExit;
        Registry.CloseAll();
        Unloading.Cancel();
    }
}
